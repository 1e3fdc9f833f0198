//! The subcommands that show or change how a node runs until its next restart, with Cassandra's output and units.

use crate::args::{ControlCommand as Control, HintTargetArgs, HintsCommand, ScopeArgs, StreamUnitArgs};
use crate::hints;
use crate::render::format::rounded;
use crate::render::{self, CommandReport as Report};
use crate::session::NodeSession;
use anyhow::ensure;
use bytesize::ByteSize;
use dunlin_admin::{
    AutoCompactionStatus, BinaryStatus, Setting, SettingChange, SettingKey, SwitchParams, endpoint as api,
};
use dunlin_admin_client::AdminClient;

const COMPACTION_RATE: &str = "storage.compaction_bytes_per_second";
const STREAM_RATE: &str = "repair.stream_rate";

/// A unit of a rate: its bytes per second, and its symbol.
type RateUnit = (u64, &'static str);
const MIB: RateUnit = (1 << 20, "MiB/s");
const MEGABIT: RateUnit = (125_000, "Mb/s");

/// Executes one of these subcommands.
///
/// # Errors
///
/// Fails if a request fails.
pub async fn run(node: &mut NodeSession, command: &Control) -> anyhow::Result<Report> {
    let admin = &mut node.admin;
    let stream_unit = |unit: &StreamUnitArgs| if unit.mib { MIB } else { MEGABIT };
    let switch = |scope: &ScopeArgs, disable| SwitchParams { scope: scope.selection(), disable };
    let everyone = || HintTargetArgs { target: None };

    Ok(match command {
        Control::Statusbinary => Report::new(admin.call(api::Binary, &()).await?, binary),
        Control::Disablebinary { .. } => {
            Report::new(admin.call(api::SetBinary, &switch(&ScopeArgs::default(), true)).await?, binary)
        }
        Control::Enablebinary => {
            Report::checked(admin.call(api::SetBinary, &SwitchParams::default()).await?, binary, |status| {
                ensure!(
                    status.running,
                    "the port is open, but the node is not serving: see `nodetool ready`"
                );
                Ok(())
            })
        }
        Control::Statusautocompaction(scope) => {
            Report::new(admin.call(api::AutoCompaction, &scope.selection()).await?, compaction)
        }
        Control::Disableautocompaction(scope) => {
            Report::new(admin.call(api::SetAutoCompaction, &switch(scope, true)).await?, compaction)
        }
        Control::Enableautocompaction(scope) => {
            Report::new(admin.call(api::SetAutoCompaction, &switch(scope, false)).await?, compaction)
        }
        Control::Setcompactionthroughput { rate } => set_rate(admin, COMPACTION_RATE, *rate, MIB).await?,
        Control::Setstreamthroughput { rate, unit } => {
            set_rate(admin, STREAM_RATE, *rate, stream_unit(unit)).await?
        }
        Control::Getcompactionthroughput(_) => get_rate(admin, COMPACTION_RATE, "compaction", MIB).await?,
        Control::Getstreamthroughput { unit, .. } => {
            get_rate(admin, STREAM_RATE, "stream", stream_unit(unit)).await?
        }
        Control::Getlogginglevels => {
            let key = SettingKey { key: "log.level".to_owned() };
            Report::new(admin.call(api::GetSetting, &key).await?, render::setting)
        }
        Control::Pausehandoff => hints::run(node, &HintsCommand::Pause(everyone())).await?,
        Control::Resumehandoff => hints::run(node, &HintsCommand::Resume(everyone())).await?,
        Control::Truncatehints { nodes } => {
            let truncate =
                |target: Option<&String>| HintsCommand::Truncate(HintTargetArgs { target: target.cloned() });
            let mut report = hints::run(node, &truncate(nodes.first())).await?;
            for target in nodes.iter().skip(1) {
                report = hints::run(node, &truncate(Some(target))).await?;
            }
            report
        }
    })
}

fn binary(status: &BinaryStatus) -> String {
    if status.running { "running" } else { "not running" }.to_owned()
}

fn compaction(AutoCompactionStatus { enabled, disabled }: &AutoCompactionStatus) -> String {
    match (enabled.is_empty(), disabled.is_empty()) {
        (_, true) => "running".to_owned(),
        (true, false) => "not running".to_owned(),
        (false, false) => format!("partially running\ndisabled for {}", disabled.join(", ")),
    }
}

async fn set_rate(admin: &mut AdminClient, key: &str, rate: u32, unit: RateUnit) -> anyhow::Result<Report> {
    let change = SettingChange { key: key.to_owned(), value: format!("{} B", u64::from(rate) * unit.0) };
    Ok(Report::new(admin.call(api::SetSetting, &change).await?, render::setting))
}

async fn get_rate(admin: &mut AdminClient, key: &str, of: &str, unit: RateUnit) -> anyhow::Result<Report> {
    let reply = admin.call(api::GetSetting, &SettingKey { key: key.to_owned() }).await?;
    Ok(Report::new(reply, |Setting { value, .. }| {
        let rate = match value.as_str().and_then(|size| size.parse::<ByteSize>().ok()) {
            Some(ByteSize(0)) => "unlimited".to_owned(),
            Some(ByteSize(bytes)) => format!("{} {}", rounded(bytes as f64 / unit.0 as f64), unit.1),
            None => value.to_string(),
        };
        format!("Current {of} throughput: {rate}")
    }))
}
