//! Finds the certificates and the key in a PEM text.
//!
//! The crate `pem` parses it, and not rustls, which silently skips each block that it does not know or that does not begin
//! its line. Such a block could be a CA certificate.

use pem::{EncodeConfig, LineEnding, Pem as Block};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{PemObject, SectionKind},
};

use super::TlsError;

/// Each block has this text once, even if it is cut off or has lost some dashes.
const BEGIN: &[u8] = b"-BEGIN ";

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

        let mut found = Vec::new();
        for (number, block) in (1..).zip(self.blocks(EXPECTED)?) {
            let problem = match kind_of(&block) {
                Some(SectionKind::Certificate) => {
                    found.push(block.into_contents().into());
                    continue;
                }
                Some(SectionKind::Crl) => "lists of revoked certificates are not supported",
                // The other kinds, such as keys and signing requests, cannot be CA certificates.
                Some(_) => continue,
                None if is_private_key(&block) || block.tag().ends_with("PARAMETERS") => continue,
                None => "of an unknown kind",
            };
            return Err(self.error(EXPECTED, describe(number, &block, problem)));
        }

        if found.is_empty() {
            return Err(self.error(EXPECTED, "there is none".into()));
        }
        Ok(found)
    }

    /// Returns the first private key. If none can be used, the error names the first one, which may have a passphrase.
    pub(super) fn private_key(self) -> Result<PrivateKeyDer<'static>, TlsError> {
        const EXPECTED: &str = "a private key";

        let mut first_problem = None;
        for (number, block) in (1..).zip(self.blocks(EXPECTED)?) {
            if !is_private_key(&block) {
                continue;
            }

            // In the older formats, only this header tells that a key has a passphrase.
            let is_encrypted = block.headers().get("DEK-Info").is_some();
            if !is_encrypted
                && let Some(kind) = kind_of(&block)
                && let Some(key) = PrivateKeyDer::from_pem(kind, block.contents().into())
            {
                return Ok(key);
            }

            let problem = "it has a passphrase, or is not in PKCS #1, PKCS #8 or SEC 1";
            first_problem.get_or_insert_with(|| describe(number, &block, problem));
        }

        let reason = first_problem.unwrap_or_else(|| "there is none".into());
        Err(self.error(EXPECTED, reason))
    }

    /// Returns the number of private keys, including those that cannot be used.
    pub(super) fn count_keys(self) -> Result<usize, TlsError> {
        let blocks = self.blocks("a private key")?;
        Ok(blocks.into_iter().filter(is_private_key).count())
    }

    /// Returns the error for an input that lacks the `expected` content.
    pub(super) fn error(self, expected: &'static str, reason: String) -> TlsError {
        TlsError::Pem { what: self.what, expected, reason }
    }

    /// Returns all blocks. Fails if any of them is damaged.
    fn blocks(self, expected: &'static str) -> Result<Vec<Block>, TlsError> {
        // The parser ignores a block whose BEGIN or END it does not find.
        let begun = self.bytes.windows(BEGIN.len()).filter(|window| *window == BEGIN).count();

        // The parser's own errors quote the input, which may be a private key.
        let reason = match pem::parse_many(self.bytes) {
            _ if begun == 0 && self.bytes.contains(&0) => {
                "it is in UTF-16 or in a binary format: save it as PEM in UTF-8"
            }
            Ok(blocks) if blocks.len() == begun => return Ok(blocks),
            Ok(_) => "a block is cut off, or its BEGIN or END lacks dashes",
            Err(_) => {
                "a block is damaged: expected only base64, without a blank line, between a BEGIN and its END"
            }
        };
        Err(self.error(expected, reason.into()))
    }
}

/// Returns certificates as a PEM text.
pub(super) fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    certificates
        .iter()
        .map(|der| pem::encode_config(&Block::new("CERTIFICATE", der.as_ref()), config))
        .collect()
}

/// Returns the kind of a block, if rustls knows its label.
fn kind_of(block: &Block) -> Option<SectionKind> {
    block.tag().as_bytes().try_into().ok()
}

/// Whether the label is that of a private key, in any format, with or without a passphrase.
fn is_private_key(block: &Block) -> bool {
    block.tag().ends_with("PRIVATE KEY")
}

/// Says which block cannot be used, and why. Numbers begin at 1.
fn describe(number: usize, block: &Block, problem: &str) -> String {
    format!("block {number} ({:?}) cannot be used: {problem}", block.tag())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Authority;

    fn certificates(pem: impl AsRef<[u8]>) -> Result<usize, String> {
        let pem = Pem { what: "the authority", bytes: pem.as_ref() };
        pem.certificates().map(|all| all.len()).map_err(|error| error.to_string())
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
        }
    }

    #[test]
    fn utf_16_is_refused_by_name() {
        let text = format!("\u{feff}{}", Authority::new().unwrap().certificate_pem());
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(certificates(wide).unwrap_err().contains("UTF-16"));
    }

    #[test]
    fn a_block_that_cannot_count_is_an_error() {
        let authority = Authority::new().unwrap();
        let good = authority.certificate_pem();
        for (bad, why) in [
            (
                good.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
                "block 2 (\"TRUSTED CERTIFICATE\")",
            ),
            (good.replace("CERTIFICATE", "X509 CRL"), "revoked"),
            (good.replace("-----END", "----END"), "lacks dashes"),
            (good.replace("-----BEGIN", "----BEGIN"), "lacks dashes"),
            (good.replace('M', "!"), "base64"),
            (good[..good.len() / 2].to_owned(), "cut off"),
        ] {
            let said = certificates(format!("{good}{bad}")).unwrap_err();
            assert!(said.contains(why), "{said}");
            certificates(format!("{good}{bad}\n{good}")).unwrap_err();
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

        let headers = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
        let older = authority.key_pem().replace('\r', "").replacen("KEY-----\n", headers, 1);
        let said = key(&older).unwrap_err().to_string();
        assert!(said.contains("passphrase"), "{said}");
    }
}
