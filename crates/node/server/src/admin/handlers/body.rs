//! Request bodies in JSON.

use crate::admin::AdminError;
use dunlin_planner::value::json_object::check_names;
use serde::de::DeserializeOwned;

/// Parses a body that should be `what`. Fails also if an object has a name twice, of which a map would keep one value.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8], what: &str) -> Result<T, AdminError> {
    let parsed = || {
        let json = str::from_utf8(body)?;
        let value = serde_json::from_str(json)?;
        check_names(json)?;
        anyhow::Ok(value)
    };
    parsed()
        .map_err(|error| AdminError::BadRequest(format!("the request body is not a valid {what}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::SnapshotRole;

    #[test]
    fn role_that_names_a_resource_twice_is_refused() {
        let roles = |second: &str| {
            let body =
                format!(r#"[{{"name": "a", "grants": {{"data": ["SELECT"], "{second}": ["MODIFY"]}}}}]"#);
            parse::<Vec<SnapshotRole>>(body.as_bytes(), "list of roles")
        };
        assert_eq!(roles("data/shop").unwrap()[0].grants.len(), 2);
        assert!(matches!(roles("data"), Err(AdminError::BadRequest(why)) if why.contains(r#""data" twice"#)));
    }
}
