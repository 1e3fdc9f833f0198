//! Which revision of the protocol all members know: what is newer than that must not be sent (docs/upgrade.md).

/// The revision of a node that gossips this. Builds from before there were revisions say nothing; nor does a node that was
/// not heard of since this one started, and that may be as old.
pub(crate) fn announced(value: Option<&str>) -> u32 {
    value.and_then(|value| value.parse().ok()).unwrap_or(1)
}

/// The lowest that members announce, whether they are up or not.
pub(super) fn common(members: impl Iterator<Item = Option<String>>) -> u32 {
    members.map(|value| announced(value.as_deref())).min().unwrap_or(1)
}

#[cfg(test)]
mod tests {
    #[test]
    fn one_old_or_unknown_member_holds_the_revision_back() {
        let common =
            |values: &[Option<&str>]| super::common(values.iter().map(|value| value.map(str::to_owned)));
        assert_eq!(common(&[Some("3"), Some("3")]), 3);
        assert_eq!(common(&[Some("10"), Some("2"), Some("10")]), 2);
        assert_eq!(common(&[Some("3"), None]), 1);
    }
}
