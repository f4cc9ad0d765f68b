//! The URI that marks a certificate as valid for any host of one cluster.
//!
//! It contains characters that no host can have, so it never matches an address, and no host can be taken for it.

const PREFIX: &str = "dchan://any-host/";

/// Returns the URI for a cluster. The name is percent-encoded (RFC 3986), except for the unreserved characters.
pub(crate) fn uri_for(cluster: &str) -> String {
    let mut uri = PREFIX.to_owned();
    for byte in cluster.bytes() {
        let is_unreserved =
            byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
        if is_unreserved {
            uri.push(char::from(byte));
        } else {
            uri.push_str(&format!("%{byte:02X}"));
        }
    }
    uri
}

/// Returns the percent-encoded name of the cluster, or `None` if `name` is not such a URI.
pub(crate) fn cluster_in(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_clusters_have_different_uris() {
        assert_eq!(uri_for("shop-1.eu"), "dchan://any-host/shop-1.eu");
        assert_eq!(uri_for("a/ü b"), "dchan://any-host/a%2F%C3%BC%20b");
        assert_ne!(uri_for("a b"), uri_for("a%20b"));
        assert_eq!(cluster_in(&uri_for("shop")), Some("shop"));
        assert_eq!(cluster_in("any-host"), None);
    }
}
