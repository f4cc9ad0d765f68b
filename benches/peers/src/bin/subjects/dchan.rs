//! dchan's subjects, over gRPC. The first instance is the founder.

use dchan::{Node, RecvError, Subjects};
use dchan_benches::Msg;
use futures::StreamExt;

use crate::bus::{Bus, Event, Events};

pub(crate) struct Dchan {
    node: Node,
    subjects: Subjects<Msg>,
}

pub(crate) async fn start(first: Option<String>) -> anyhow::Result<Dchan> {
    let mut builder = Node::builder("127.0.0.1:0");
    if let Some(first) = first {
        builder = builder.founders([first.as_str()]).join();
    }

    let node = builder.start().await?;
    let subjects = node.subjects("events").await?;
    Ok(Dchan { node, subjects })
}

impl Bus for Dchan {
    fn address(&self) -> String {
        self.node.addr().to_string()
    }

    async fn subscribe(&self, subject: String) -> anyhow::Result<Events> {
        let events = self.subjects.subscribe(&subject)?.map(|received| match received {
            Ok(message) => Ok(Event::Message(message.into_value())),
            Err(RecvError::Gap) => Ok(Event::Gap),
            Err(error) => Err(error.into()),
        });
        Ok(events.boxed())
    }

    async fn publish(&self, batch: Vec<(String, Msg)>) -> anyhow::Result<()> {
        for (subject, message) in batch {
            self.subjects.publish(&subject, message).await?;
        }
        Ok(())
    }
}
