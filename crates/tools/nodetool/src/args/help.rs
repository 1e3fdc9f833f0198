//! The layout of `nodetool --help`, which lists the subcommands in the groups of the reference manual.

use clap::{Command, Subcommand};

/// The heading of each group, and its subcommands separated by spaces.
const GROUPS: [(&str, &str); 5] = [
    (
        "Cluster and node state commands",
        "status top info version describecluster gossipinfo layout ring describering failuredetector ready \
         netstats tpstats clientstats queries cancelquery toppartitions paxosstats proxyhistograms \
         tablehistograms selftest",
    ),
    (
        "Replica, hint and repair commands",
        "explain getendpoints getsstables hints listpendinghints pausehandoff resumehandoff truncatehints \
         repair tombstones",
    ),
    ("Topology commands", "plan join replace decommission removenode wait abort vnodes"),
    (
        "Storage and snapshot commands",
        "tablestats indexes compactionstats compactionhistory disableautocompaction enableautocompaction \
         statusautocompaction tasks flush compact verify scrub resethorizons cleanup snapshot listsnapshots \
         clearsnapshot restore",
    ),
    (
        "Configuration and lifecycle commands",
        "config setcompactionthroughput getcompactionthroughput setstreamthroughput getstreamthroughput \
         setlogginglevel getlogginglevels reloadssl disablelogins disablebinary enablebinary statusbinary \
         drain stopdaemon",
    ),
];

/// Returns the help template of a program with the subcommands `S`. Those in no group are listed last.
pub(super) fn template<S: Subcommand>() -> String {
    let all = S::augment_subcommands(Command::new("nodetool"));
    let is_grouped = |name: &str| GROUPS.iter().any(|(_, names)| names.split(' ').any(|one| one == name));

    // clap has one heading for all subcommands, so each group is rendered as a program of its own.
    let group = |heading| {
        Command::new("nodetool")
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .help_template("{all-args}")
    };
    let grouped = GROUPS.into_iter().map(|(heading, names)| {
        let members = names.split(' ').filter_map(|name| all.find_subcommand(name));
        group(heading).subcommands(members).disable_help_subcommand(true)
    });
    let others =
        group("Other commands").subcommands(all.get_subcommands().filter(|one| !is_grouped(one.get_name())));
    let sections: Vec<_> =
        grouped.chain([others]).map(|mut group| group.render_help().ansi().to_string()).collect();

    let header = all.get_styles().get_header();
    format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}\n{header}Options:{header:#}\n{{options}}{{after-help}}",
        sections.join("\n")
    )
}
