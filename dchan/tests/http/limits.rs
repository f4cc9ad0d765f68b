//! Clients that only cost.

use std::{io::Read, net::TcpStream};

use dchan::Node;
use dchan_test_support::{PATIENCE, left_out_for_few_files};

use crate::http::client::get;

/// More connections than a node serves at a time.
const MANY: usize = 300;

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_gets_through_whatever_others_hold_open() {
    if left_out_for_few_files() {
        return;
    }

    let builder = Node::builder("127.0.0.1:0").http("127.0.0.1:0");
    let node = builder.http_connections(std::num::NonZeroUsize::MIN).start().await.unwrap();
    let at = node.http_addr().unwrap();
    let mut idle: Vec<_> = (0..MANY).map(|_| TcpStream::connect(at).unwrap()).collect();
    assert_eq!(get(at, "/ready").status, 200);
    // The oldest has made room.
    idle[0].set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
    node.shutdown().await.unwrap();
}
