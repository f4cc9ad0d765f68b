//! A work queue with retries and dead letters, on three nodes in one process. One node sends
//! pictures, and two workers shrink them and fail at random. Retries complete every job except one
//! invalid picture, which goes to a dead-letter channel together with the reason.
//!
//!     cargo run --release --example pictures

#![expect(clippy::disallowed_methods, reason = "no application shares this generator")]
#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::{
    io::{Error, ErrorKind},
    time::Duration,
};

use dchan::{DeadLetter, Node, Worker};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
struct Picture {
    name: String,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    // One node founds the cluster, and the others join it.
    let shop = Node::builder("127.0.0.1:0").cluster("pictures").start().await?;
    let join = || Node::builder("127.0.0.1:0").cluster("pictures").peers([shop.addr()]).join();
    let machines = [join().start().await?, join().start().await?];

    let mut working = Vec::new();
    for (number, machine) in (1..).zip(&machines) {
        let pictures = machine.worker::<Picture>("pictures").at_once(4).await?;
        working.push(tokio::spawn(work(number, pictures)));
    }

    let tx = shop
        .sender::<Picture>("pictures")
        .attempts(5)
        .dead_letters("pictures.failed")
        .await?;
    let failed = shop.receiver::<DeadLetter<Picture>>("pictures.failed");
    let mut failed = failed.skip_unreadable().await?;
    for number in 1..=100 {
        let kind = if number == 42 { "txt" } else { "png" };
        tx.send(Picture { name: format!("{number}.{kind}") }).await?;
    }
    // `flush` returns an error because one job has failed permanently.
    println!("{}", tx.flush().await.expect_err("one of them is no picture"));
    if let Some(DeadLetter { message, reason, attempts, .. }) = failed.recv().await? {
        println!("{} after {attempts} attempt: {reason}", message.name);
    }
    println!("{}", tx.ledger());

    // A graceful shutdown lets the workers finish the jobs that they have started.
    for machine in machines {
        machine.shutdown().await?;
    }
    for worker in working {
        worker.await??;
    }
    drop((tx, failed));
    shop.shutdown().await?;
    Ok(())
}

/// Processes pictures until the node shuts down.
async fn work(machine: u32, mut pictures: Worker<Picture>) -> Result<(), dchan::RecvError> {
    while let Some(picture) = pictures.recv().await? {
        // Jobs run concurrently, up to the `at_once` limit.
        tokio::spawn(async move {
            match shrink(&picture).await {
                Ok(()) => {
                    picture.done();
                }
                // A permanent error: no retry could succeed.
                Err(error) if error.kind() == ErrorKind::InvalidData => picture.refuse(error),
                // A transient error: the job is retried. Dropping the job has the same effect, but
                // records no reason.
                Err(error) => {
                    println!("machine {machine}, {}: {error}", picture.name);
                    picture.fail(error);
                }
            }
        });
    }
    Ok(())
}

async fn shrink(picture: &Picture) -> Result<(), Error> {
    tokio::time::sleep(Duration::from_millis(fastrand::u64(1..20))).await;
    if !picture.name.ends_with(".png") {
        return Err(Error::new(ErrorKind::InvalidData, "this is no picture"));
    }
    if fastrand::u8(..) < 20 {
        Err(Error::other("out of memory"))
    } else {
        Ok(())
    }
}
