//! Validation of the S3 settings, so that a malformed one is reported by name before the first request.

use anyhow::ensure;
use object_store::aws::AmazonS3ConfigKey as Key;

/// Checks a bucket's name, and the `AWS_` variables among `environment`. Errors show no values, which may be secret.
///
/// # Errors
///
/// Fails if a setting cannot be part of a URL or an HTTP header.
pub fn check(bucket: &str, environment: impl Iterator<Item = (String, String)>) -> anyhow::Result<()> {
    let is_host_part = |part: &str| is_url(&format!("https://s3.{part}.amazonaws.com"));
    ensure!(!bucket.is_empty() && is_host_part(bucket), "invalid bucket name: expected s3://BUCKET/PREFIX");
    for (name, value) in environment.filter(|(name, _)| name.starts_with("AWS_")) {
        match name.to_ascii_lowercase().parse() {
            Ok(Key::Endpoint | Key::S3Endpoint) => {
                ensure!(is_url(&value), "{name} must be a URL, such as https://s3.example.com:9000");
            }
            Ok(Key::Region | Key::DefaultRegion) => {
                ensure!(is_host_part(&value), "{name} must be the name of a region, such as eu-west-1");
            }
            // These are not signed, and a proxy's certificate has several lines.
            Ok(Key::Client(_)) | Err(_) => {}
            Ok(_) => ensure!(
                !value.contains(char::is_control),
                "{name} contains a line break or control character"
            ),
        }
    }
    Ok(())
}

/// Returns whether `text` is an HTTP or HTTPS URL with only a host, a port and a path, none of which needs escaping.
fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:/[]".contains(c);
    rest.is_some_and(|rest| !rest.starts_with('/') && rest.chars().all(is_plain))
        && url::Url::parse(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_variable(name: &str, value: &str) -> anyhow::Result<()> {
        check("bucket", [(name.to_owned(), value.to_owned())].into_iter())
    }

    #[test]
    fn malformed_settings_are_named() {
        for (name, value) in [
            ("AWS_ENDPOINT", "ftp://example.com"),
            ("AWS_ENDPOINT_URL", "https://example.com/a+b"),
            ("AWS_ENDPOINT_URL_S3", "https://example.com/a,b"),
            ("AWS_REGION", "eu+west"),
            ("AWS_ACCESS_KEY_ID", "key\t1"),
            ("AWS_SESSION_TOKEN", "token\t1"),
        ] {
            assert!(check_variable(name, value).unwrap_err().to_string().starts_with(name), "{value}");
        }
        for bucket in ["", "a+b", "a,b"] {
            assert!(check(bucket, std::iter::empty()).is_err(), "{bucket}");
        }
    }

    #[test]
    fn valid_and_unrelated_settings_are_accepted() {
        for (name, value) in [
            ("AWS_ENDPOINT", "http://[::1]:9000/s3/"),
            ("AWS_REGION", "garage"),
            ("AWS_SECRET_ACCESS_KEY", "a+b/c="),
            ("AWS_PAGER", "a\nb"),
            ("ENDPOINT", "a b"),
        ] {
            check_variable(name, value).unwrap();
        }
    }
}
