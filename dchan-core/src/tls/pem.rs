//! Parses PEM files as they occur in practice: with byte-order marks, in UTF-16, indented, or joined without a newline.

use std::{borrow::Cow, str};

use rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{self, PemObject, SectionKind},
};

use super::TlsError;

const BEGIN: &[u8] = b"BEGIN ";
const DASHES: &[u8] = b"-----";

/// One of a node's PEM inputs.
#[derive(Clone, Copy)]
pub(super) struct Pem<'a> {
    /// The name of the input, for error messages.
    pub(super) what: &'static str,
    pub(super) bytes: &'a [u8],
}

impl Pem<'_> {
    /// Returns all certificates, of which there must be at least one. The input can also contain keys, parameters and
    /// signing requests, because one file may hold everything. Any other block is an error, since it could be a CA
    /// certificate that would otherwise be silently ignored.
    pub(super) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        const EXPECTED: &str = "certificates";
        let text = self.text();
        let mut found = Vec::new();
        for (at, block) in blocks(&text).enumerate() {
            match block.read() {
                Ok((SectionKind::Certificate, der)) => found.push(der.into()),
                Ok((kind, _)) if kind != SectionKind::Crl => {}
                _ if block.is_for_keys() => {}
                Ok(_) => {
                    let reason = "lists of revoked certificates are not supported".to_owned();
                    return Err(self.error(EXPECTED, block.named(at, &reason)));
                }
                Err(reason) => return Err(self.error(EXPECTED, block.named(at, &reason))),
            }
        }
        if found.is_empty() {
            return Err(self.error(EXPECTED, "there is none".into()));
        }
        Ok(found)
    }

    /// Returns the certificate blocks unchanged, without any keys that the input also contains.
    pub(super) fn only_certificates(self) -> String {
        let text = self.text();
        let is_one = |block: &Block<'_>| matches!(block.read(), Ok((SectionKind::Certificate, _)));
        let certificates = blocks(&text).filter(is_one);
        certificates
            .map(|block| format!("{}\n", String::from_utf8_lossy(block.until_end())))
            .collect()
    }

    /// Returns the first private key.
    pub(super) fn private_key(self) -> Result<PrivateKeyDer<'static>, TlsError> {
        const EXPECTED: &str = "a private key";
        let text = self.text();
        let mut unusable = None;
        for (at, block) in blocks(&text).enumerate() {
            match block.read() {
                Ok((kind, der)) => {
                    if let Some(key) = PrivateKeyDer::from_pem(kind, der) {
                        return Ok(key);
                    }
                }
                Err(reason) => {
                    unusable.get_or_insert_with(|| block.named(at, &reason));
                }
            }
        }
        Err(self.error(EXPECTED, unusable.unwrap_or_else(|| "there is none".into())))
    }

    /// Returns the number of private keys, including those that cannot be read.
    pub(super) fn count_keys(self) -> usize {
        blocks(&self.text())
            .filter(|block| block.label().ends_with("PRIVATE KEY"))
            .count()
    }

    /// Returns the error for an input that lacks the `expected` content.
    pub(super) fn error(self, expected: &'static str, reason: String) -> TlsError {
        TlsError::Pem { what: self.what, expected, reason }
    }

    /// Returns the text. Converts it if it is in UTF-16, which some Windows shells write.
    fn text(&self) -> Cow<'_, [u8]> {
        let unit: fn([u8; 2]) -> u16 = match self.bytes {
            [0xff, 0xfe, ..] => u16::from_le_bytes,
            [0xfe, 0xff, ..] => u16::from_be_bytes,
            _ => return Cow::Borrowed(self.bytes),
        };
        let units = self.bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        let text: String = char::decode_utf16(units)
            .map(|char| char.unwrap_or(char::REPLACEMENT_CHARACTER))
            .collect();
        Cow::Owned(text.into_bytes())
    }
}

/// The text from one BEGIN to the next.
struct Block<'a>(&'a [u8]);

/// Splits the text at every BEGIN after a dash, wherever it is in its line.
fn blocks(text: &[u8]) -> impl Iterator<Item = Block<'_>> {
    let starts = (1..text.len())
        .filter(|at| text[*at..].starts_with(BEGIN) && text[at - 1] == b'-')
        // The dashes after END may be followed by those of the next BEGIN on the same line. The first five belong to
        // END.
        .map(|at| {
            at - text[..at].iter().rev().take(DASHES.len()).take_while(|c| **c == b'-').count()
        });
    let starts: Vec<usize> = starts.collect();
    let ends: Vec<usize> = starts.iter().skip(1).copied().chain([text.len()]).collect();
    starts.into_iter().zip(ends).map(|(from, to)| Block(&text[from..to]))
}

impl Block<'_> {
    /// Returns the kind and the decoded content, or why it cannot be read.
    fn read(&self) -> Result<(SectionKind, Vec<u8>), String> {
        // The library requires BEGIN and END at the start of a line.
        let lines: Vec<&[u8]> =
            self.0.split(|c| b"\r\n".contains(c)).map(<[u8]>::trim_ascii).collect();
        match <(SectionKind, Vec<u8>)>::from_pem_slice(&lines.join(&b'\n')) {
            Ok(read) => Ok(read),
            Err(error) => Err(describe(&error).into()),
        }
    }

    /// The block without what follows its END.
    fn until_end(&self) -> &[u8] {
        const END: &[u8] = b"-----END ";
        let end = self.0.windows(END.len()).position(|at| at == END);
        let dashes = end.and_then(|end| {
            let label = end + END.len();
            let close = self.0[label..].windows(DASHES.len()).position(|at| at == DASHES)?;
            Some(label + close + DASHES.len())
        });
        &self.0[..dashes.unwrap_or(self.0.len())]
    }

    /// Returns the label after BEGIN.
    fn label(&self) -> &str {
        let label = self.0.trim_ascii_start().strip_prefix(DASHES).unwrap_or(self.0);
        let label = label.strip_prefix(BEGIN).unwrap_or(label);
        let end = label.iter().position(|c| b"-\r\n".contains(c)).unwrap_or(label.len());

        // If the dashes and the line break are missing, the key itself follows the label.
        let words = &label[..end];
        let is_label = words.iter().all(|c| matches!(c, b'A'..=b'Z' | b'0'..=b'9' | b' '));
        if is_label {
            str::from_utf8(&words[..end.min(64)]).unwrap_or("?")
        } else {
            "?"
        }
    }

    /// Whether the label is that of a private key, or of the curve parameters that some tools write before one. Such a
    /// block may stand next to certificates even if it cannot be read.
    fn is_for_keys(&self) -> bool {
        self.label().ends_with("PRIVATE KEY") || self.label().ends_with("PARAMETERS")
    }

    /// Describes which block cannot be used, and why. `at` is the block's zero-based index.
    fn named(&self, at: usize, reason: &str) -> String {
        format!("block {} ({:?}) cannot be used: {reason}", at + 1, self.label())
    }
}

/// Says why a block cannot be read. The library's own text quotes the input, which may be a private key.
fn describe(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::NoItemsFound => "of an unknown kind",
        pem::Error::IllegalSectionStart { .. } | pem::Error::MissingSectionEnd { .. } => {
            "its BEGIN and its END must each be a whole line: it may be cut off, or have lost its line breaks"
        }
        pem::Error::Base64Decode(_) => "its content is not base64",
        _ => "it is malformed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Authority;

    fn certificates(pem: impl AsRef<[u8]>) -> Result<usize, String> {
        let pem = Pem { what: "the authority", bytes: pem.as_ref() };
        pem.certificates().map(|all| all.len()).map_err(|error| error.to_string())
    }

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(unit).collect()
    }

    #[test]
    fn each_block_counts_however_the_file_was_saved() {
        let [one, two] = [Authority::new().unwrap(), Authority::new().unwrap()];
        let (one, two) = (one.certificate_pem().trim_end(), two.certificate_pem());
        let indented: Vec<_> =
            format!("{one}\n{two}").lines().map(|l| format!("    {l}")).collect();
        for joined in [
            format!("{one}\n{two}"),
            format!("{one}{two}"),
            format!("\u{feff}{one}\n\u{feff}{two}"),
            format!("# ours\n{one} # theirs: {two}"),
            format!("{one}\n{two}").replace('\n', "\r\n"),
            format!("{one}\n{two}").replace('\n', "\r"),
            indented.join("\n"),
        ] {
            assert_eq!(certificates(&joined), Ok(2), "{joined}");
            assert_eq!(certificates(utf16(&joined, u16::to_le_bytes)), Ok(2), "{joined}");
            assert_eq!(certificates(utf16(&joined, u16::to_be_bytes)), Ok(2), "{joined}");
        }
    }

    #[test]
    fn a_block_that_cannot_count_is_an_error_with_its_number() {
        let authority = Authority::new().unwrap();
        let good = authority.certificate_pem();
        for (bad, why) in [
            (good.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "\"TRUSTED CERTIFICATE\""),
            (good.replace("CERTIFICATE", "X509 CRL"), "revoked"),
            (good.replace("-----END", "----END"), "cannot be used"),
            (good.replace("-----BEGIN", "----BEGIN"), "cannot be used"),
            (good.replace('M', "!"), "cannot be used"),
            (good[..good.len() / 2].to_owned(), "cannot be used"),
        ] {
            let said = certificates(format!("{good}{bad}")).unwrap_err();
            assert!(said.contains("block 2") && said.contains(why), "{said}");
        }
        assert!(certificates("").unwrap_err().ends_with("there is none"));
        assert_eq!(
            certificates(format!("{}{good}", authority.key_pem())),
            Ok(1),
            "all in one file"
        );
    }

    #[test]
    fn a_key_is_found_behind_other_blocks_and_one_with_a_passphrase_is_named() {
        let authority = Authority::new().unwrap();
        let key = |pem: &str| Pem { what: "the key", bytes: pem.as_bytes() }.private_key();
        let all = format!("{}\u{feff}{}", authority.certificate_pem(), authority.key_pem());
        assert_eq!(key(&all).unwrap(), key(&authority.key_pem()).unwrap());
        let locked = authority.key_pem().replace("PRIVATE", "ENCRYPTED PRIVATE");
        let said = key(&locked).unwrap_err().to_string();
        assert!(said.contains("\"ENCRYPTED PRIVATE KEY\""), "{said}");
    }
}
