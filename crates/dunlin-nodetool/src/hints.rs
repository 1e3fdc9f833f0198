//! The verbs of `nodetool hints`.

use crate::args::HintsVerb;
use crate::http::{self, Admin};
use anyhow::bail;
use dunlin_admin::{HintTarget, Hints};
use dunlin_terminal::Progress;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// What `hints wait` says at its end.
#[derive(Serialize, Deserialize)]
pub struct Waited {
    /// Hints that were here when it began, and are gone.
    pub waited_for: u64,
}

/// Carries one out. Its answer is the list as it stands then; for `wait`, how many were waited for.
pub async fn run(admin: &mut Admin, verb: &HintsVerb, progress: &mut Progress) -> anyhow::Result<Value> {
    let (what, target) = match verb {
        HintsVerb::List => return admin.get("/api/v1/hints").await,
        HintsVerb::Wait { target } => return wait(admin, target.as_deref(), progress).await,
        HintsVerb::Pause { target } => ("pause", target),
        HintsVerb::Resume { target } => ("resume", target),
        HintsVerb::Truncate { target } => ("truncate", target),
    };
    let target = target.as_ref().map(|t| format!("&target={}", http::escape(t))).unwrap_or_default();
    admin.post(&format!("/api/v1/hints?do={what}{target}")).await
}

/// Waits until what is kept now is gone, however many hints come meanwhile.
async fn wait(admin: &mut Admin, only: Option<&str>, progress: &mut Progress) -> anyhow::Result<Value> {
    let mut now: Hints = http::read(&admin.get("/api/v1/hints").await?)?;
    let wanted = |t: &&HintTarget| only.is_none_or(|only| t.target == only || t.host_id == only);
    let waited_for: u64 = now.targets.iter().filter(wanted).map(|t| t.count).sum();
    let goal: BTreeMap<String, u64> =
        now.targets.iter().filter(wanted).map(|t| (t.host_id.clone(), t.kept_ever)).collect();
    loop {
        let left = |t: &HintTarget| goal.get(&t.host_id).map_or(0, |goal| goal.saturating_sub(t.gone_ever));
        let left: u64 = now.targets.iter().map(left).sum();
        if left == 0 {
            return Ok(json!(Waited { waited_for }));
        }
        let share = waited_for.saturating_sub(left) as f64 / waited_for.max(1) as f64;
        progress.show(&format!("{left} of {waited_for} hints are still here"), Some(share));
        crate::sleep().await;
        if admin.is_late() {
            bail!("{left} of {waited_for} hints are still here; see `nodetool hints list`");
        }
        now = http::read(&admin.look("/api/v1/hints").await?)?;
    }
}
