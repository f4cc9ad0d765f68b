//! The transport over Unix sockets does not take a bad path for an address that is in use, or for a process that has ended.

use dchan_core::{Addr, ErrorKind, Transport};

use super::unix::Unix;

#[tokio::test]
async fn a_path_that_is_too_long_is_a_bad_address() {
    let dir = tempfile::tempdir().unwrap();
    let unix = Unix(dir.path().into());
    let addr: Addr = format!("{}:7", "a".repeat(120)).parse().unwrap();

    for at in [addr.with_port(0), addr.clone()] {
        assert_eq!(unix.listen(&at).await.unwrap_err().kind, ErrorKind::Address, "{at}");
    }
    assert_eq!(unix.dial(&addr).await.unwrap_err().kind, ErrorKind::Address);
}
