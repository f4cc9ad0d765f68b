//! The floors: orders over a plain TCP connection, each behind its length.

use std::{fs::File, hint::black_box, io::Write};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::{
    cpu_time_of,
    order::{Order, Orders},
};

/// The size of a write and of a read, unless each order is answered.
const BATCH_BYTES: usize = 64 << 10;
/// So many bytes share an fsync, unless each order is answered.
const BYTES_PER_SYNC: usize = 1 << 20;

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Options {
    /// Use serde_json in place of postcard.
    #[arg(long)]
    json: bool,
    /// Send each order back, and wait for that.
    #[arg(long)]
    echo: bool,
    /// Append the orders to a file, with fsync.
    #[arg(long)]
    store: bool,
    /// The number of receivers, which each get all orders.
    #[arg(long, default_value_t = 1)]
    receivers: usize,
}

pub(crate) async fn measure(options: Options, orders: Orders) -> anyhow::Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut sending = Vec::new();
    let mut receiving = JoinSet::new();
    for _ in 0..options.receivers {
        sending.push(End::new(TcpStream::connect(listener.local_addr()?).await?, options)?);
        let end = End::new(listener.accept().await?.0, options)?;
        receiving.spawn(receive(end, orders.count));
    }

    cpu_time_of(async {
        send(&mut sending, orders, options).await?;
        receiving.join_all().await.into_iter().collect()
    })
    .await
}

async fn send(ends: &mut [End], orders: Orders, options: Options) -> anyhow::Result<()> {
    let mut batch = Vec::new();
    for (number, order) in orders.iter().enumerate() {
        encode(order, &mut batch, options)?;
        let is_last = number + 1 == orders.count;
        if !options.echo && !is_last && batch.len() < BATCH_BYTES {
            continue;
        }

        for end in &mut *ends {
            end.stream.write_all(&batch).await?;
            if options.echo {
                black_box(end.read().await?);
            }
        }
        batch.clear();
    }
    Ok(())
}

async fn receive(mut end: End, count: usize) -> anyhow::Result<()> {
    let Options { echo, store, .. } = end.options;
    let mut file = tempfile::tempfile()?;
    let mut unstored = Vec::new();
    let mut reply = Vec::new();

    for number in 1..=count {
        let order = black_box(end.read().await?);
        if store {
            unstored.extend_from_slice(&end.message);
            if echo || number == count || unstored.len() >= BYTES_PER_SYNC {
                append(&mut file, &mut unstored)?;
            }
        }
        if echo {
            reply.clear();
            encode(&order, &mut reply, end.options)?;
            end.stream.write_all(&reply).await?;
        }
    }
    Ok(())
}

fn append(file: &mut File, bytes: &mut Vec<u8>) -> std::io::Result<()> {
    file.write_all(bytes)?;
    bytes.clear();
    file.sync_data()
}

/// Appends the length and the bytes of an order.
fn encode(order: &Order, out: &mut Vec<u8>, options: Options) -> anyhow::Result<()> {
    out.extend_from_slice(&[0; 4]);
    let start = out.len();
    if options.json {
        serde_json::to_writer(&mut *out, order)?;
    } else {
        postcard::to_extend(order, out)?;
    }

    let len = u32::try_from(out.len() - start)?;
    out[start - 4..start].copy_from_slice(&len.to_be_bytes());
    Ok(())
}

/// One end of a connection.
struct End {
    stream: BufReader<TcpStream>,
    /// The bytes of the last order that was read.
    message: Vec<u8>,
    options: Options,
}

impl End {
    fn new(stream: TcpStream, options: Options) -> anyhow::Result<Self> {
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(BATCH_BYTES, stream);
        Ok(Self { stream, message: Vec::new(), options })
    }

    async fn read(&mut self) -> anyhow::Result<Order> {
        let len = self.stream.read_u32().await?;
        self.message.resize(len as usize, 0);
        self.stream.read_exact(&mut self.message).await?;

        if self.options.json {
            Ok(serde_json::from_slice(&self.message)?)
        } else {
            Ok(postcard::from_bytes(&self.message)?)
        }
    }
}
