//! The URI that marks a certificate as valid for any host of one cluster.
//!
//! It contains characters that no host can have, so it never matches an address, and no host can be taken for it.
//!
//! The URI of a *viewer* of the dashboard has the same beginning, and then a slash, which no encoded name has. Nodes take
//! it for that of another cluster and refuse it.

const PREFIX: &str = "dchan://any-host/";
const VIEWER_PREFIX: &str = "dchan://any-host/viewer/";

/// Returns the URI for a cluster.
pub(crate) fn uri_for(cluster: &str) -> String {
    with_cluster(PREFIX, cluster)
}

/// Returns the URI for a viewer of a cluster.
pub(crate) fn uri_for_viewer(cluster: &str) -> String {
    with_cluster(VIEWER_PREFIX, cluster)
}

/// Returns whether `name` is the URI for a viewer of any cluster.
#[cfg(feature = "tls")]
pub(crate) fn is_viewer(name: &str) -> bool {
    name.starts_with(VIEWER_PREFIX)
}

/// Appends the name of a cluster. It is percent-encoded (RFC 3986), except for the unreserved characters.
fn with_cluster(prefix: &str, cluster: &str) -> String {
    let mut uri = prefix.to_owned();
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

    #[test]
    fn no_cluster_has_the_uri_of_a_viewer() {
        assert_eq!(uri_for_viewer("a/b"), "dchan://any-host/viewer/a%2Fb");
        assert_ne!(uri_for("viewer/shop"), uri_for_viewer("shop"));
    }
}
