//! Text of the `HELP` statement: one short page per topic.

/// The help on the statements, in the form that [`page`] reads.
const HELP: &str = include_str!("help.txt");
/// Text that precedes each heading.
const PAGE_START: &str = "\n\n## ";

/// Returns the help page for a lower-case topic, or the overview if `topic` is `None`. Returns `None` for an
/// unknown topic.
pub fn text(topic: Option<&str>) -> Option<&'static str> {
    page(HELP, topic)
}

/// Like [`text`], but looks in `help`. That has the overview, and then a page for each topic. The heading of a page
/// lists the names of its topic, the primary one first.
pub fn page(help: &'static str, topic: Option<&str>) -> Option<&'static str> {
    let Some(topic) = topic else { return help.split(PAGE_START).next() };
    pages(help).find(|(names, _)| names.contains(&topic)).map(|(_, text)| text)
}

/// Returns the primary name of every help topic.
pub fn topics() -> impl Iterator<Item = &'static str> {
    pages(HELP).map(|(names, _)| names[0])
}

/// Returns the names and the text of each page.
fn pages(help: &'static str) -> impl Iterator<Item = (Vec<&'static str>, &'static str)> {
    let pages = help.trim_end().split(PAGE_START).skip(1).filter_map(|page| page.split_once('\n'));
    pages.map(|(heading, text)| (heading.split(", ").collect(), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_are_unique_and_parse() {
        let mut names: Vec<_> = pages(HELP).flat_map(|(names, _)| names).collect();
        let count = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), count);
        for name in names {
            assert!(text(Some(name)).is_some());
            let statement = crate::parse(&format!("HELP {name};")).unwrap();
            assert_eq!(statement, crate::Statement::Help(Some(name.to_owned())));
        }
        assert_eq!(topics().count(), HELP.lines().filter(|line| line.starts_with('#')).count());
        assert!(text(None).unwrap().ends_with("key = 'alice';"));
        assert_eq!(text(Some("exit")), Some("QUIT | EXIT\n  Closes the connection after the reply."));
        assert_eq!(text(Some("nothing")), None);
    }
}
