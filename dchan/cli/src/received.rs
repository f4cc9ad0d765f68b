//! Received messages, in the form in which `recv` writes them.

use std::{borrow::Cow, fmt::Write};

use dchan::{Headers, RecvError, core::DeadLetter};
use dchan_report::internal::Text;
use serde::de::DeserializeOwned;

use crate::{
    escape::{Escaped, EscapedBytes},
    inlet::Inlet,
};

/// Messages that `recv` can write.
pub(crate) trait Printable: DeserializeOwned + Clone + Send + Sync + 'static {
    /// Returns the messages in the form in which they are written.
    fn to_lines(messages: &[Self]) -> Cow<'_, [Text]>
    where
        Self: Sized;

    /// Returns the message as text on one line. What does not print is escaped.
    fn to_text(&self) -> String;
}

impl Printable for Text {
    fn to_lines(messages: &[Self]) -> Cow<'_, [Text]> {
        Cow::Borrowed(messages)
    }

    fn to_text(&self) -> String {
        if self.is_json() {
            // JSON is escaped already, and escaping it again would change its value.
            String::from_utf8_lossy(self).into_owned()
        } else {
            EscapedBytes(self).to_string()
        }
    }
}

impl Printable for DeadLetter<Text> {
    fn to_lines(letters: &[Self]) -> Cow<'_, [Text]> {
        letters.iter().map(|letter| letter.to_text().into()).collect()
    }

    /// The attempts, the reason and the message, with tabs between them. Tabs and newlines within them are escaped.
    fn to_text(&self) -> String {
        let Self { attempts, reason, message, .. } = self;
        let reason = EscapedBytes(reason.as_bytes());
        format!("{attempts}\t{reason}\t{}", message.to_text())
    }
}

/// The messages that are written next.
#[derive(Debug)]
pub(crate) struct Received<T> {
    messages: Vec<T>,
    /// The headers of the message. `None` if headers are not written; otherwise messages are received one at a time.
    headers: Option<Headers>,
    /// How many messages the receiver has missed just before these.
    missed: u64,
}

impl<T: Printable> Received<T> {
    /// Creates an empty batch. With `with_headers`, the headers of each message are written before it.
    pub(crate) fn new(with_headers: bool) -> Self {
        Self { messages: Vec::new(), headers: with_headers.then(Headers::default), missed: 0 }
    }

    /// Waits for the next messages, which replace the previous ones: at most `limit`, or only one if headers are written.
    /// Returns their number, which is 0 when the receiver is closed.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub(crate) async fn receive(
        &mut self,
        from: &mut Inlet<T>,
        limit: usize,
    ) -> Result<usize, RecvError> {
        self.messages.clear();

        self.missed = match &mut self.headers {
            Some(headers) => from.recv_with_headers(&mut self.messages, headers).await?,
            None => from.recv_many(&mut self.messages, limit).await?,
        };
        Ok(self.messages.len())
    }

    /// Returns how many messages the receiver has missed just before these.
    pub(crate) fn missed(&self) -> u64 {
        self.missed
    }

    /// The messages in the form in which they are written.
    pub(crate) fn to_lines(&self) -> Cow<'_, [Text]> {
        let Some(headers) = &self.headers else {
            return T::to_lines(&self.messages);
        };
        self.messages
            .iter()
            .map(|message| Text::from(to_fields(headers) + &message.to_text()))
            .collect()
    }

    /// Returns the messages from the index `from` on.
    pub(crate) fn into_rest(mut self, from: usize) -> Vec<T> {
        self.messages.split_off(from)
    }
}

/// Each header as `KEY=VALUE`, with a tab after it.
fn to_fields(headers: &Headers) -> String {
    let mut fields = String::new();
    for (key, value) in headers.iter() {
        // Writing to a string cannot fail.
        let _written = write!(fields, "{}={}\t", Escaped(key), Escaped(value));
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_and_their_message_are_escaped() {
        let headers = Headers::from_iter([("shop", "a=b\tc"), ("\x1b[2J", "\u{202e}")]);
        let message = Text::from(bytes::Bytes::from_static(b"one\ntwo\xff"));
        let line = |headers| {
            let received = Received { messages: vec![message.clone()], headers, missed: 0 };
            String::from_utf8_lossy(&received.to_lines()[0]).into_owned()
        };
        let expected = "shop=a=b\\tc\t\\u{1b}[2J=\\u{202e}\tone\\ntwo\\xff";
        assert_eq!(line(Some(headers)), expected);
        assert_eq!(line(Some(Headers::default())), "one\\ntwo\\xff");
        assert_eq!(line(None), "one\ntwo\u{fffd}");
    }
}
