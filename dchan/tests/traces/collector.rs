//! A collector of OpenTelemetry, for spans that programs send over gRPC.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use hyper::server::conn::http2;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    service::TowerToHyperService,
};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::Span,
};
use tokio::{net::TcpListener, sync::watch, task::AbortHandle, time::timeout};
use tonic::{Request, Response, Status};

const SOON: Duration = Duration::from_secs(60);

/// Stopped when it is dropped.
pub(crate) struct Collector {
    pub(crate) endpoint: String,
    spans: watch::Receiver<Vec<Sent>>,
    serving: AbortHandle,
}

/// A span that has arrived.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    #[cfg_attr(not(unix), expect(dead_code, reason = "only the test with two processes needs it"))]
    pub(crate) program: String,
    pub(crate) span: Span,
}

struct Arriving(watch::Sender<Vec<Sent>>);

#[tonic::async_trait]
impl TraceService for Arriving {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for of_program in request.into_inner().resource_spans {
            let resource = of_program.resource.unwrap_or_default();
            let program = attributes(&resource.attributes)["service.name"].clone();
            let spans = of_program.scope_spans.into_iter().flat_map(|scope| scope.spans);
            let sent = spans.map(|span| Sent { program: program.clone(), span });
            self.0.send_modify(|all| all.extend(sent));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (arriving, spans) = watch::channel(Vec::new());
        let service = Arc::new(Arriving(arriving));
        let serving = tokio::spawn(async move {
            loop {
                let (connection, _) = listener.accept().await.unwrap();
                let service =
                    TowerToHyperService::new(TraceServiceServer::from_arc(service.clone()));
                let connection = http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(connection), service);
                // It ends with the program, and may be cut off then.
                tokio::spawn(async { drop(connection.await) });
            }
        });
        Self { endpoint, spans, serving: serving.abort_handle() }
    }

    /// Waits until so many spans have arrived, and returns them.
    pub(crate) async fn spans(&mut self, count: usize) -> Vec<Sent> {
        let arrived = self.spans.wait_for(|spans| spans.len() >= count);
        let has_all = timeout(SOON, arrived).await.is_ok();
        let spans = self.spans.borrow().clone();
        assert!(has_all, "{count} spans were expected: {spans:#?}");
        spans
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Sent {
    pub(crate) fn attributes(&self) -> BTreeMap<String, String> {
        attributes(&self.span.attributes)
    }

    /// The ids of the spans that this one is linked to.
    pub(crate) fn links(&self) -> Vec<&[u8]> {
        self.span.links.iter().map(|link| &link.span_id[..]).collect()
    }
}

fn attributes(of: &[KeyValue]) -> BTreeMap<String, String> {
    let text = |value: &Value| match value {
        Value::StringValue(text) => text.clone(),
        Value::IntValue(number) => number.to_string(),
        Value::BoolValue(is) => is.to_string(),
        other => format!("{other:?}"),
    };
    let value = |entry: &KeyValue| entry.value.as_ref()?.value.as_ref().map(text);
    of.iter()
        .map(|entry| (entry.key.clone(), value(entry).unwrap_or_default()))
        .collect()
}
