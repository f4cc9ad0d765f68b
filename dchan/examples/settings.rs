//! Distributes settings as a retained message, so that they also reach processes that start later.
//! Two machines use the settings, a third one joins, and then a new publisher takes over.
//!
//!     cargo run --release --example settings

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::time::Duration;

use dchan::{Node, RecvError, Sender};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Settings {
    /// The target width of pictures, in pixels.
    width: u32,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let founder = Node::builder("127.0.0.1:0").cluster("settings").start().await?;
    let join = || Node::builder("127.0.0.1:0").cluster("settings").peers([founder.addr()]).join();

    let office = join().start().await?;
    let publisher = publish(&office, Settings { width: 800 }).await?;
    let machines = [join().start().await?, join().start().await?];
    for (number, machine) in (1..).zip(&machines) {
        tokio::spawn(work(number, machine.clone()));
    }
    sleep(Duration::from_secs(1)).await;
    println!("{} machines get new settings", publisher.broadcast(Settings { width: 1200 }).await?);

    // This machine starts later, and immediately receives the current settings.
    let late = join().start().await?;
    tokio::spawn(work(3, late.clone()));
    sleep(Duration::from_secs(1)).await;

    // The retained value disappears with its publisher, so the new publisher sends the settings
    // again.
    drop(publisher);
    office.shutdown().await?;
    let next = publish(&founder, Settings { width: 1600 }).await?;
    sleep(Duration::from_secs(1)).await;
    drop(next);
    for machine in machines.into_iter().chain([late]) {
        machine.shutdown().await?;
    }
    founder.shutdown().await?;
    Ok(())
}

/// Publishes the settings. They are retained until the returned sender is dropped.
async fn publish(node: &Node, settings: Settings) -> Result<Sender<Settings>, Error> {
    let publisher = node.sender::<Settings>("settings").keep_last().await?;
    publisher.broadcast(settings).await?;
    Ok(publisher)
}

/// Subscribes to the settings, and shares the current value with any number of tasks.
async fn follow_settings(node: &Node) -> Result<watch::Receiver<Settings>, Error> {
    let mut updates = node.receiver::<Settings>("settings").skip_unreadable().await?;
    let first = updates.recv().await?.ok_or("the node has stopped")?;
    let (present, settings) = watch::channel(first);
    tokio::spawn(async move {
        loop {
            match updates.recv().await {
                Ok(Some(new)) => drop(present.send_replace(new)),
                // Only the newest settings matter, and the publisher still has those.
                Err(RecvError::Gap | RecvError::SenderLost { .. }) => {}
                Ok(None) | Err(_) => return,
            }
        }
    });
    Ok(settings)
}

/// Prints each new value of the settings until the node shuts down.
async fn work(machine: u32, node: Node) -> Result<(), Error> {
    let mut settings = follow_settings(&node).await?;
    loop {
        println!(
            "machine {machine} makes pictures of {} pixels",
            settings.borrow_and_update().width
        );
        // A real worker would instead read `settings.borrow()` for each picture.
        settings.changed().await?;
    }
}
