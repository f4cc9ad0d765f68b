//! The transport over Unix sockets does not take a bad path for an address that is in use, or for a process that has ended.
//! Nor does it take a file for a stale socket.

use std::fs;

use dchan_core::{Addr, ErrorKind, SocketDir, Transport};

use super::unix::Unix;

#[tokio::test]
async fn a_path_that_is_too_long_is_a_bad_address() {
    let dir = tempfile::tempdir().unwrap();
    let unix = Unix(SocketDir::new(dir.path()));
    let addr: Addr = format!("{}:7", "a".repeat(120)).parse().unwrap();

    for at in [addr.with_port(0), addr.clone()] {
        assert_eq!(unix.listen(&at).await.unwrap_err().kind, ErrorKind::Address, "{at}");
    }
    assert_eq!(unix.dial(&addr).await.unwrap_err().kind, ErrorKind::Address);
}

#[tokio::test]
async fn a_file_that_is_no_socket_is_never_removed() {
    let dir = tempfile::tempdir().unwrap();
    let unix = Unix(SocketDir::new(dir.path()));
    let addr: Addr = "node:1024".parse().unwrap();
    let file = dir.path().join(addr.as_str());
    fs::write(&file, "notes").unwrap();

    assert_eq!(unix.listen(&addr).await.unwrap_err().kind, ErrorKind::InUse);
    assert_eq!(unix.listen(&addr.with_port(0)).await.unwrap().local_addr().port(), 1025);
    assert_eq!(unix.dial(&addr).await.unwrap_err().kind, ErrorKind::Unreachable);
    assert_eq!(fs::read_to_string(&file).unwrap(), "notes");
}
