//! Received messages, in the form in which `recv` writes them.

use std::{borrow::Cow, fmt::Write};

use dchan::{Headers, Receiver, RecvError, core::DeadLetter};
use dchan_report::internal::Text;
use serde::de::DeserializeOwned;

use crate::escape::{Escaped, EscapedBytes};

/// Messages that `recv` can write.
pub(crate) trait Printable: DeserializeOwned + Send + 'static {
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
        match self.is_json() {
            // It is escaped, and to escape it again would make another text of it.
            true => String::from_utf8_lossy(self).into_owned(),
            false => EscapedBytes(self).to_string(),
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
    /// The headers of the only message. `None` if headers are not written.
    headers: Option<Headers>,
    /// How many others the receiver has missed before these.
    missed: u64,
}

impl<T: Printable> Received<T> {
    /// No messages yet. `with_headers`: their headers are written, too.
    pub(crate) fn new(with_headers: bool) -> Self {
        Self { messages: Vec::new(), headers: with_headers.then(Headers::default), missed: 0 }
    }

    /// Waits for messages, which replace the last ones: up to `limit`, and with headers one. Returns their number, which
    /// is 0 when the receiver is closed.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub(crate) async fn receive(
        &mut self,
        from: &mut Receiver<T>,
        limit: usize,
    ) -> Result<usize, RecvError> {
        self.messages.clear();
        let Some(headers) = &mut self.headers else {
            let count = from.recv_many(&mut self.messages, limit).await?;
            self.missed = from.take_missed();
            return Ok(count);
        };
        let Some(delivery) = from.recv_delivery().await? else {
            return Ok(0);
        };
        self.missed = delivery.missed;
        *headers = delivery.headers().clone();
        self.messages.push(delivery.value);
        Ok(1)
    }

    /// How many others the receiver has missed before these.
    pub(crate) fn missed(&self) -> u64 {
        self.missed
    }

    /// The messages in the form in which they are written.
    pub(crate) fn to_lines(&self) -> Cow<'_, [Text]> {
        match &self.headers {
            None => T::to_lines(&self.messages),
            Some(headers) => {
                let line = |message: &T| (to_fields(headers) + &message.to_text()).into();
                self.messages.iter().map(line).collect()
            }
        }
    }

    /// Returns the messages from the given one on.
    pub(crate) fn into_rest(mut self, from: usize) -> Vec<T> {
        self.messages.split_off(from)
    }
}

/// Each header as `KEY=VALUE`, with a tab after it.
fn to_fields(headers: &Headers) -> String {
    headers.iter().fold(String::new(), |mut fields, (key, value)| {
        // Writing to a string cannot fail.
        let _written = write!(fields, "{}={}\t", Escaped(key), Escaped(value));
        fields
    })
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
