//! A worker in Rust. `model.py` is the same in Python.

use std::time::Duration;

use anyhow::Context;
use dchan::{Items, Node, Server};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::signal::terminated;

/// The number of answers that fit on a worker's GPU. Further requests wait at their gateways, for any worker.
pub(crate) const SLOTS: usize = 2;
const TIME_PER_TOKEN: Duration = Duration::from_millis(100);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Prompt {
    pub(crate) text: String,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Token {
    pub(crate) text: String,
    /// The language of the worker.
    pub(crate) by: String,
}

pub(crate) async fn run(mut args: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let model = args.next().context("expected: worker MODEL FOUNDER...")?;
    let node = Node::builder("127.0.0.1:0").founders(args).join().start().await?;
    let terminated = terminated()?;
    let _server = serve(&node, &model).await?;
    println!("serving the model {model}");

    // The shutdown takes no new requests, and gives the answers in progress 8 s.
    terminated.await;
    Ok(node.shutdown().await?)
}

/// Joins the pool.
pub(crate) async fn serve(node: &Node, model: &str) -> anyhow::Result<Server> {
    node.set_tags([("model", model)]).await?;
    Ok(node.serve_stream("generate", generate).at_once(SLOTS).await?)
}

/// Stands for a model, and repeats the words of the prompt. If the client leaves, it is dropped at its next `await`.
async fn generate(prompt: Prompt, tokens: Items<Token>) -> anyhow::Result<()> {
    for word in prompt.text.split_whitespace() {
        sleep(TIME_PER_TOKEN).await;
        tokens.send(Token { text: word.into(), by: "Rust".into() }).await?;
    }
    Ok(())
}
