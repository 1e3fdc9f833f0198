//! Run parameters for the table of places.

use crate::options::{Protocols, SimOptions};
use crate::random::RandomPurpose;
use crate::table_options::{SimFocus, SimPlaces};
use dunlin_check::oracle::TableMode;
use dunlin_types::random::SeededRng;
use dunlin_types::time::MILLISECOND;

impl SimOptions {
    /// Makes this a short run whose clients use the table of places. One in six changes the topology while a member is
    /// absent. Of the others, one in four has an upgrade.
    #[must_use]
    pub fn focused_on_places(self) -> SimOptions {
        let mut rng = SeededRng::new(self.seed, RandomPurpose::Places);
        let is_plain = self.planted.is_some();
        let (options, upgrades) = if rng.chance(1.0 / 6.0) && !is_plain {
            (self.focused_on_topology(), false)
        } else {
            let options = SimOptions {
                focus: Some(SimFocus { request_fault_percent: rng.pick(&[0, 0, 10]), ..SimFocus::default() }),
                vnodes: 16,
                workers: 1..=rng.pick(&[1, 1, 2]),
                repair_interval_s: self.repair_interval_s.min(5),
                duration: self.duration * 2 / 3,
                faults: self.faults * 2 / 3,
                extreme_changes: false,
                checks_availability: false,
                ..self
            };
            (options, rng.chance(0.25) && !is_plain)
        };
        SimOptions {
            places: Some(SimPlaces { upgrades }),
            mode: TableMode::Siblings,
            clients: 0,
            clients_use: Protocols::Text,
            think_time: rng.between(20, 120) * MILLISECOND,
            ..options
        }
    }
}
