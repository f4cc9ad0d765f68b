//! What one could take instead of dchan, in one table with it.
//!
//! It is `dchan-benches` with more contenders, and has the same command line.

#[cfg(feature = "nats")]
mod credit;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "queues")]
mod rabbitmq;
#[cfg(feature = "queues")]
mod redis;
#[cfg(feature = "channels")]
mod remoc;
#[cfg_attr(not(feature = "queues"), allow(dead_code, reason = "`durable` uses the rest"))]
mod server;
#[cfg(feature = "calls")]
mod tarpc;
#[cfg(feature = "channels")]
mod zenoh;
#[cfg(feature = "broadcast")]
mod zmq;

use dchan_benches::Contenders;

fn main() -> anyhow::Result<()> {
    dchan_benches::run(contenders())
}

fn contenders() -> Contenders {
    let mut all = Contenders::new();
    #[cfg(feature = "nats")]
    all.add_with_calls(nats::Nats);
    #[cfg(feature = "calls")]
    all.add_calls("tarpc", "tarpc over TCP, with bincode", tarpc::Tarpc);
    #[cfg(feature = "broadcast")]
    all.add(zmq::Zmq);
    #[cfg(feature = "channels")]
    {
        all.add(zenoh::Zenoh);
        all.add(remoc::Remoc);
        all = all.by_default("grpc,zmq,zenoh,remoc,nats");
    }
    #[cfg(feature = "queues")]
    {
        all.add(rabbitmq::RabbitMq);
        all.add(redis::Redis);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::contenders;

    async fn try_out(name: &str) {
        contenders()
            .try_out(name)
            .await
            .unwrap_or_else(|error| panic!("{name}: {error:#}"));
    }

    #[cfg(feature = "broadcast")]
    #[tokio::test(flavor = "multi_thread")]
    async fn zmq() {
        try_out("zmq").await;
    }

    #[cfg(feature = "channels")]
    #[tokio::test(flavor = "multi_thread")]
    async fn zenoh() {
        try_out("zenoh").await;
    }

    #[cfg(feature = "channels")]
    #[tokio::test(flavor = "multi_thread")]
    async fn remoc() {
        try_out("remoc").await;
    }

    #[cfg(feature = "calls")]
    #[tokio::test(flavor = "multi_thread")]
    async fn tarpc() {
        try_out("tarpc").await;
    }

    /// Without its server on the PATH this tries nothing.
    #[cfg(feature = "nats")]
    #[tokio::test(flavor = "multi_thread")]
    async fn nats() {
        try_out("nats").await;
    }

    /// Without its server on the PATH this tries nothing.
    #[cfg(feature = "queues")]
    #[tokio::test(flavor = "multi_thread")]
    async fn rabbitmq() {
        try_out("rabbitmq").await;
    }

    /// Without its server on the PATH this tries nothing.
    #[cfg(feature = "queues")]
    #[tokio::test(flavor = "multi_thread")]
    async fn redis() {
        try_out("redis").await;
    }
}
