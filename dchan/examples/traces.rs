//! One distributed trace across two programs: a shop calls a warehouse to check its stock, and then
//! sends it an order. Both export their spans to the collector at `OTEL_EXPORTER_OTLP_ENDPOINT`,
//! which defaults to port 4317 on this machine:
//!
//! ```sh
//! cargo run --example traces -- warehouse
//! cargo run --example traces -- shop      # in another terminal
//! ```

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use dchan::{Client, Node, Sender};
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::{Resource, trace::SdkTracerProvider};
use tracing::{Instrument, error, instrument, level_filters::LevelFilter};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt, util::SubscriberInitExt};

type Error = Box<dyn std::error::Error + Send + Sync>;

const WAREHOUSE: &str = "127.0.0.1:7001";

#[tokio::main]
async fn main() -> Result<(), Error> {
    match std::env::args().nth(1).as_deref() {
        Some("warehouse") => warehouse(WAREHOUSE).await,
        Some("shop") => shop(WAREHOUSE).await,
        _ => Err("expected `warehouse` or `shop`".into()),
    }
}

/// Exports this program's spans to the collector. This is the usual OpenTelemetry setup: dchan only
/// needs its `opentelemetry` feature enabled.
fn export_spans(program: &'static str) -> Result<SdkTracerProvider, Error> {
    let exporter = SpanExporter::builder().with_tonic().build()?;
    let resource = Resource::builder().with_service_name(program).build();
    let provider = SdkTracerProvider::builder().with_batch_exporter(exporter);
    let provider = provider.with_resource(resource).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer(program));
    // Filter out the spans that openraft creates for its internal work.
    let filter = Targets::new().with_default(LevelFilter::INFO);
    let filter = filter.with_target("openraft", LevelFilter::OFF);
    tracing_subscriber::registry().with(filter).with(layer).try_init()?;
    Ok(provider)
}

pub(crate) async fn shop(warehouse: &str) -> Result<(), Error> {
    let spans = export_spans("shop")?;
    let node = Node::builder("127.0.0.1:0").cluster("traces").founders([warehouse]).join();
    let node = node.start().await?;
    let stock = node.client("stock").await?;
    let orders = node.sender("orders").at_least_once().await?;
    let mut shipped = node.receiver::<String>("shipped").await?;

    println!("orders tea");
    order("tea", &stock, &orders).await?;
    if let Some(item) = shipped.recv_delivery().await? {
        item.span().in_scope(|| println!("{} is on its way", item.value));
    }
    orders.flush().await?;
    node.shutdown().await?;
    Ok(spans.shutdown()?)
}

/// Handles a request. A web framework would create a span like this for each request.
#[instrument(name = "POST /orders", skip_all, fields(otel.kind = "server"))]
async fn order(
    item: &str,
    stock: &Client<String, u32>,
    orders: &Sender<String>,
) -> Result<(), Error> {
    if stock.call(item.into()).await? == 0 {
        return Err("sold out".into());
    }
    Ok(orders.send(item.into()).await?)
}

pub(crate) async fn warehouse(listen: &str) -> Result<(), Error> {
    let spans = export_spans("warehouse")?;
    let node = Node::builder(listen).cluster("traces").start().await?;
    // The handler runs in a span of its own, whose parent is the span of the call.
    let _stock = node.serve("stock", count).await?;
    let mut orders = node.worker::<String>("orders").await?;
    let shipped = node.sender::<String>("shipped").await?;
    println!("the warehouse is open at {}", node.addr());
    let work = async {
        while let Some(order) = orders.recv().await? {
            // Messages sent inside the job's span belong to the job's trace.
            let done = ship(&order, order.attempt(), &shipped).instrument(order.span()).await;
            match done {
                Ok(()) => drop(order.done()),
                Err(error) => order.fail(error),
            }
        }
        Ok::<_, Error>(())
    };
    tokio::select! {
        done = work => done?,
        _ = tokio::signal::ctrl_c() => {}
    }
    node.shutdown().await?;
    Ok(spans.shutdown()?)
}

#[instrument]
async fn count(item: String) -> u32 {
    item.len() as u32
}

/// Ships an item. The first attempt fails on purpose, so that the trace shows a retry.
async fn ship(item: &str, attempt: u32, shipped: &Sender<String>) -> Result<(), Error> {
    if attempt == 1 {
        error!("no parcel is large enough"); // marks the span as failed
        return Err("no parcel is large enough".into());
    }
    Ok(shipped.send(item.into()).await?)
}
