//! Sends a large file to all nodes. The nodes relay it to each other, so the sender's uplink carries two copies
//! instead of one for each node. Without a path, the example sends 20 MB of its own.
//!
//!     cargo run --release --example distribute -- [FILE]

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use bytes::Bytes;
use dchan::{Node, Receiver};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

type Error = Box<dyn std::error::Error + Send + Sync>;

const MACHINES: usize = 12;
/// A file in parts can be larger than `limits.message`, and needs little memory on its way.
const PART_BYTES: usize = 4 << 20;

#[derive(Clone, Serialize, Deserialize)]
enum Transfer {
    /// `Bytes` is encoded in one step, whereas `Vec<u8>` is encoded byte by byte.
    Part(Bytes),
    End,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let file = Bytes::from(match std::env::args_os().nth(1) {
        Some(path) => std::fs::read(path)?,
        None => b"0123456789".repeat(2_000_000),
    });
    let origin = Node::builder("127.0.0.1:0").cluster("distribute").start().await?;
    let (mut machines, mut downloads) = (Vec::new(), Vec::new());
    for _ in 0..MACHINES {
        let builder = Node::builder("127.0.0.1:0").cluster("distribute").peers([origin.addr()]);
        let machine = builder.join().start().await?;
        downloads.push(tokio::spawn(download(machine.receiver("files").await?)));
        machines.push(machine);
    }

    let files = origin.sender::<Transfer>("files").await?;
    files.wait_for_receivers(MACHINES).await?;
    let start = Instant::now();
    for part in file.chunks(PART_BYTES) {
        files.broadcast(Transfer::Part(file.slice_ref(part))).await?;
    }
    files.broadcast(Transfer::End).await?;
    files.close().await?;
    for download in downloads {
        if download.await?? != file {
            return Err("a machine has got another file".into());
        }
    }

    println!("{MACHINES} machines have {} bytes after {:.1?}", file.len(), start.elapsed());
    let sent: u64 = origin.metrics().peers.values().map(|peer| peer.sent.bytes).sum();
    println!("the sender has sent {sent} bytes");
    for machine in machines {
        let relayed = machine.metrics().broadcasts.relayed_bytes;
        println!("{} has relayed {relayed} bytes", machine.addr());
        machine.shutdown().await?;
    }
    Ok(origin.shutdown().await?)
}

/// Receives one file. A real machine would write each part to its disk.
async fn download(mut files: Receiver<Transfer>) -> Result<Vec<u8>, Error> {
    let mut file = Vec::new();
    loop {
        // A node that was cut off gets a `Gap`, which must fail the download because the file has a hole.
        match files.recv().await?.ok_or("the node has stopped")? {
            Transfer::Part(part) => file.extend_from_slice(&part),
            Transfer::End => return Ok(file),
        }
    }
}
