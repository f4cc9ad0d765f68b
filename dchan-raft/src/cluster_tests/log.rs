//! What reaches the application's log.

use std::time::Duration;

use dchan_core::Membership;
use tokio::time::sleep;
use tracing::Level;

use super::{
    log_capture::LogCapture,
    net::{Cluster, config, leader},
};

/// Returns the log of a cluster that loses its leader, and then its majority.
async fn log_of_failures(level: Level) -> LogCapture {
    let (log, _guard) = LogCapture::start(level);
    let cluster = Cluster::new(config(3));
    let mut nodes = cluster.start_founders().await;
    for _ in 0..2 {
        nodes.remove(leader(&nodes, None).await).kill();
        sleep(Duration::from_secs(12)).await;
    }

    // Its spans must close while their subscriber is still the current one.
    let _no_quorum = nodes[0].raft.leave(Duration::from_secs(1)).await;
    log
}

#[tokio::test(start_paused = true)]
async fn openraft_is_quiet_while_founders_are_down() {
    let log = log_of_failures(Level::INFO).await;
    assert_eq!(log.lines_with("openraft"), [""; 0]);
    assert!(log.text().contains("leader elected"));
    assert!(log.text().contains("there is no leader with a majority"));
}

#[tokio::test(start_paused = true)]
async fn a_filter_for_debugging_gets_the_lines_of_openraft() {
    let log = log_of_failures(Level::DEBUG).await;
    assert!(log.lines_with("openraft").iter().any(|line| line.contains("WARN")));
}
