//! A gateway for language models. Its instances are equal, and stream the tokens of any worker as server-sent events.
//! Workers in Rust and in Python form one pool, in which a tag names each worker's model:
//!
//! ```sh
//! export DCHAN_PEERS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
//! gateway="cargo run --release --example gateway --"
//! for n in 1 2 3; do
//!     $gateway instance target/gateway/bills target/gateway/$n 127.0.0.1:808$n 127.0.0.1:700$n 127.0.0.1:700{1,2,3} &
//! done
//! $gateway worker small 127.0.0.1:700{1,2,3} &
//! $gateway worker large 127.0.0.1:700{1,2,3} &
//! PYTHONPATH=dchan/examples/languages dchan serve generate --stream --keep-running --at-once 2 --tag model=small \
//!     -- python3 dchan/examples/gateway/model.py &
//!
//! curl -N --data 'to be or not to be' http://127.0.0.1:8081/models/small/answers  # once all have started
//! cat target/gateway/bills/*
//! ```
//!
//! The arguments of an instance are a directory that stands for the database of bills, its own data directory, its
//! addresses for HTTP and for dchan, and the founders. Those of a worker are its model and the founders.
//!
//! An answer is whole only if its last event is `end`. Each request that a worker sees gets one bill, however it ends:
//!
//! | If | the client gets | and the bill says |
//! |---|---|---|
//! | the worker finishes | the tokens, and the event `end` | `Whole` |
//! | no worker is free for 10 s | the status 503 | `Cut`, without tokens |
//! | the founders do not confirm its bill | the status 503 | `Lost`, if the bill was stored after all |
//! | a worker is lost or stalls before its first token | the answer of another worker | `Whole` |
//! | it fails, is lost or stalls later | the tokens so far, and the event `error` | `Cut` |
//! | a worker or an instance is stopped | the whole answer if that takes less than 8 s, and else `error` | `Whole` or `Cut` |
//! | the client leaves | nothing more, and the worker stops | `Cancelled` |
//! | the instance is killed | neither `end` nor `error` | `Lost`, ten minutes after the request |

#![allow(clippy::print_stdout, reason = "this is what it is for")]

mod billing;
mod instance;
mod relay;
mod signal;
#[cfg(test)]
mod tests;
mod worker;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("instance") => instance::run(args).await,
        Some("worker") => worker::run(args).await,
        _ => anyhow::bail!("expected `instance` or `worker`: see the top of main.rs"),
    }
}
