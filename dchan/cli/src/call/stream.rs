//! `dchan call --stream`: prints the items of a stream as they arrive.

use std::io;

use dchan::{CallError, ItemStream, Node};
use dchan_core::internal::counted;
use dchan_report::internal::{JsonLine, Text, WithTextForms};
use futures::FutureExt;
use serde::de::DeserializeOwned;

use super::{call_failure, handler_failure};
use crate::{
    args::CallArgs,
    errors::write_failure,
    escape::Quoted,
    exit::{Exit, Failure},
    output::{Destination, Output, stdout_closed},
    payload::Payload,
    stop::Stop,
    wait_report::report_while_waiting,
};

/// Items that have arrived are written together, until they have this many bytes.
const WRITE_SIZE: usize = 64 << 10;

const STOPPED: &str = "stopped before the end of the stream; the request may have run";

/// A type that an item is decoded as.
trait Item: DeserializeOwned + Send + 'static {
    fn into_text(self) -> Text;
}

impl Item for Text {
    fn into_text(self) -> Text {
        self
    }
}

impl Item for JsonLine {
    fn into_text(self) -> Text {
        self.0
    }
}

impl Item for WithTextForms<JsonLine> {
    fn into_text(self) -> Text {
        self.0.0
    }
}

/// Asks for a stream, and writes its items to stdout. Succeeds only if the stream is whole. A signal, or a reader that
/// closes stdout, cancels it.
pub(super) async fn call(
    node: &Node,
    args: &CallArgs,
    request: Payload,
    stop: &Stop,
) -> Result<Exit, Failure> {
    args.forms.apply();
    let printing = async {
        if !args.json {
            print::<Text>(node, args, request, stop).await
        } else if args.forms.text_forms {
            print::<WithTextForms<JsonLine>>(node, args, request, stop).await
        } else {
            print::<JsonLine>(node, args, request, stop).await
        }
    };

    // Without this, a stream that is silent would go on until its next item.
    tokio::select! {
        biased;
        printed = stop.interrupt(printing, STOPPED) => printed?,
        () = stdout_closed() => Err(write_failure("stdout", io::ErrorKind::BrokenPipe.into())),
    }
}

async fn print<T: Item>(
    node: &Node,
    args: &CallArgs,
    request: Payload,
    stop: &Stop,
) -> Result<Exit, Failure> {
    let mut items = open::<T>(node, args, request).await?;
    let mut output = Output::new(Destination::Stdout { end: args.terminator() });
    let mut count = 0;

    loop {
        let mut batch = Vec::new();
        let received = receive(&mut items, &mut batch).await;
        if !batch.is_empty() {
            output.write(&batch, stop).await?;
            count += batch.len() as u64;
        }

        match received {
            Ok(Progress::Open) => {}
            Ok(Progress::Whole) => return Ok(Exit::Done),
            Err(error) => return Err(cut_failure(&error, count)),
        }
    }
}

/// Sends the request, and waits until a handler has begun.
async fn open<T: Item>(
    node: &Node,
    args: &CallArgs,
    request: Payload,
) -> Result<ItemStream<T>, Failure> {
    let opening = node.stream_client::<Payload, T>(args.service.as_str());
    let client = opening.await.map_err(|error| Failure::new(Exit::Start, error))?;

    let mut call = client.call(request).within(args.within);
    if let Some(time) = args.item_within {
        call = call.item_within(time);
    }
    if args.idempotent {
        call = call.idempotent();
    }

    let name = Quoted(args.service.as_str());
    let call = report_while_waiting(call, || format!("no server of {name} has begun yet"));
    call.await.map_err(|error| call_failure(&error))
}

/// Whether a stream without an error has ended.
enum Progress {
    Open,
    Whole,
}

/// Waits for an item, and adds it to `batch` with those that have arrived too. The items are there also after an error.
async fn receive<T: Item>(
    items: &mut ItemStream<T>,
    batch: &mut Vec<Text>,
) -> Result<Progress, CallError> {
    let mut size = 0;
    let mut next = items.recv().await?;

    while let Some(item) = next {
        let text = item.into_text();
        size += text.len() + 1;
        batch.push(text);
        if size >= WRITE_SIZE {
            return Ok(Progress::Open);
        }

        match items.recv().now_or_never() {
            Some(received) => next = received?,
            None => return Ok(Progress::Open),
        }
    }
    Ok(Progress::Whole)
}

/// The failure to report for a stream that has ended with an error after `count` items.
fn cut_failure(error: &CallError, count: u64) -> Failure {
    let mut failure = match error {
        CallError::HandlerFailed { reason } => handler_failure(reason),
        _ => call_failure(error),
    };

    if count > 0 {
        let context = format!("the stream is cut after {}", counted(count, "item"));
        failure.error = failure.error.context(context);
    }
    failure
}
