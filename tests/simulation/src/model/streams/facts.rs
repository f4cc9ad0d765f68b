//! An index of the history: what happened to each stream, and to its handlers.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use dchan::{CallError, ItemError};

use crate::{
    history::{
        Content, Entry, Event, HandlerEnd, ProcessId, Service, StreamEvent, StreamOptions,
        StreamServerOptions,
    },
    model::{
        Run,
        facts::Moment,
        timeline::{FOREVER, TRANSIT},
    },
};

#[derive(Default)]
pub(super) struct Streams<'a> {
    pub(super) servers: BTreeMap<u64, Server>,
    pub(super) calls: BTreeMap<u64, Stream<'a>>,
    /// The stream of each handler.
    owners: BTreeMap<u64, u64>,
}

pub(super) struct Server {
    pub(super) number: u64,
    pub(super) process: ProcessId,
    pub(super) options: StreamServerOptions,
    opening: Duration,
    closing: Duration,
}

pub(super) struct Stream<'a> {
    pub(super) number: u64,
    pub(super) process: ProcessId,
    pub(super) options: StreamOptions,
    pub(super) called: Moment,
    /// In the order in which they have begun.
    pub(super) handlers: Vec<Handler<'a>>,
    pub(super) got: Vec<(Moment, Content)>,
    /// The caller's last wait, and its result.
    pub(super) over: Option<(Range<Duration>, &'a Result<(), CallError>)>,
    /// When the caller has got the end, or has left.
    pub(super) ended: Option<Duration>,
}

pub(super) struct Handler<'a> {
    pub(super) number: u64,
    pub(super) server: u64,
    pub(super) process: ProcessId,
    pub(super) began: Moment,
    pub(super) items: Vec<Item<'a>>,
    /// `None` if the process has ended first.
    pub(super) ended: Option<(Duration, HandlerEnd)>,
}

/// An item that a handler has begun to send.
pub(super) struct Item<'a> {
    pub(super) content: Content,
    pub(super) offered: Duration,
    pub(super) sent: Option<(Moment, &'a Result<(), ItemError>)>,
}

impl<'a> Streams<'a> {
    pub(super) fn of(history: &'a [Entry]) -> Self {
        let mut streams = Self::default();
        for (line, Entry { at, process, event }) in history.iter().enumerate() {
            if let (Event::Stream(event), Some(process)) = (event, process) {
                streams.add(Moment { line, at: *at }, *process, event);
            }
        }
        streams
    }

    /// Returns the servers of a service that every client must have known, and that were open, throughout a period.
    pub(super) fn steady_servers(
        &self,
        run: &Run<'_>,
        service: Service,
        period: Range<Duration>,
    ) -> Vec<&Server> {
        let is_steady = |server: &&Server| {
            let until = server.closing.min(run.timeline.end_of(server.process));
            server.options.service == service
                && server.opening + 2 * TRANSIT < period.start
                && period.end + TRANSIT < until
                && run.timeline.is_calm(server.opening..period.end)
        };
        self.servers.values().filter(is_steady).collect()
    }

    /// Returns the handlers that have begun on a server, each with its stream.
    pub(super) fn handlers_on(
        &self,
        server: u64,
    ) -> impl Iterator<Item = (&Stream<'a>, &Handler<'a>)> {
        self.calls
            .values()
            .flat_map(|stream| stream.handlers.iter().map(move |handler| (stream, handler)))
            .filter(move |(_, handler)| handler.server == server)
    }

    fn add(&mut self, now: Moment, process: ProcessId, event: &'a StreamEvent) {
        match *event {
            StreamEvent::Opening(number, options) => {
                let server = Server { number, process, options, opening: now.at, closing: FOREVER };
                self.servers.insert(number, server);
            }
            StreamEvent::Closing(number) => {
                self.servers.get_mut(&number).expect("a recorded server").closing = now.at;
            }
            StreamEvent::Began { handler, stream, server, .. } => {
                self.owners.insert(handler, stream);
                self.stream(stream).handlers.push(Handler {
                    number: handler,
                    server,
                    process,
                    began: now,
                    items: Vec::new(),
                    ended: None,
                });
            }
            StreamEvent::Sending(handler, content) => {
                self.handler(handler).items.push(Item { content, offered: now.at, sent: None });
            }
            StreamEvent::Sent(handler, ref result) => {
                let item = self.handler(handler).items.last_mut().expect("a recorded item");
                item.sent = Some((now, result));
            }
            StreamEvent::Finished(handler, end) => {
                self.handler(handler).ended = Some((now.at, end))
            }
            StreamEvent::Calling(number, options) => {
                let stream = Stream {
                    number,
                    process,
                    options,
                    called: now,
                    handlers: Vec::new(),
                    got: Vec::new(),
                    over: None,
                    ended: None,
                };
                self.calls.insert(number, stream);
            }
            StreamEvent::Got(stream, content) => self.stream(stream).got.push((now, content)),
            StreamEvent::Over(stream, since, ref result) => {
                let stream = self.stream(stream);
                stream.over = Some((since..now.at, result));
                stream.ended = Some(now.at);
            }
            StreamEvent::Left(stream) => self.stream(stream).ended = Some(now.at),
        }
    }

    fn stream(&mut self, number: u64) -> &mut Stream<'a> {
        self.calls.get_mut(&number).expect("a recorded stream")
    }

    fn handler(&mut self, number: u64) -> &mut Handler<'a> {
        let mut handlers = self.stream(self.owners[&number]).handlers.iter_mut();
        handlers.find(|handler| handler.number == number).expect("a recorded handler")
    }
}

impl<'a> Stream<'a> {
    /// Returns the handler whose first items the caller has got, if it has any.
    pub(super) fn source(&self) -> Option<&Handler<'a>> {
        self.possible_sources().next().filter(|_| !self.got.is_empty())
    }

    /// Returns the handlers whose items begin with all that the caller has got.
    pub(super) fn possible_sources(&self) -> impl Iterator<Item = &Handler<'a>> {
        self.handlers.iter().filter(|handler| {
            let sent = handler.before_refusal().take(self.got.len()).map(|item| item.content);
            sent.eq(self.got.iter().map(|(_, content)| *content))
        })
    }

    /// Returns the handler that the caller has waited for last, unless a retry leaves that in doubt.
    pub(super) fn last_source(&self) -> Option<&Handler<'a>> {
        match self.options.retries {
            0 => self.handlers.first(),
            _ => self.source(),
        }
    }

    /// Whether the caller has got as many items as the handler has sent.
    pub(super) fn has_all_of(&self, handler: &Handler<'_>) -> bool {
        let admitted = handler.items.iter().filter(|item| matches!(item.sent, Some((_, Ok(())))));
        admitted.count() == self.got.len()
    }
}

impl<'a> Handler<'a> {
    pub(super) fn ended_at(&self) -> Duration {
        self.ended.map_or(FOREVER, |(at, _)| at)
    }

    pub(super) fn has_ended_as(&self, end: HandlerEnd) -> bool {
        self.ended.is_some_and(|(_, own)| own == end)
    }

    /// Returns the first item whose send has failed, with its error.
    pub(super) fn refusal(&self) -> Option<(&Item<'a>, &'a ItemError)> {
        self.items.iter().find_map(|item| Some((item, item.error()?)))
    }

    fn before_refusal(&self) -> impl Iterator<Item = &Item<'a>> {
        self.items.iter().take_while(|item| item.error().is_none())
    }
}

impl<'a> Item<'a> {
    fn error(&self) -> Option<&'a ItemError> {
        self.sent.and_then(|(_, result)| result.as_ref().err())
    }
}
