//! Recognizes keys, tokens and passwords that were given in place of a path or an address. An error must not repeat them,
//! because many more people read logs than secrets.

/// What a message shows instead of such a text.
pub const HIDDEN: &str = "<hidden: it looks like a key, a token or a password>";

/// The shortest private key has this many characters in base64.
const MIN_KEY_LEN: usize = 64;
/// The length of 128 bits in hexadecimal digits.
const MIN_TOKEN_LEN: usize = 32;

/// Returns the text, or [`HIDDEN`] if it may contain a secret.
pub fn shown(text: &str) -> &str {
    if is_key(text) || is_token(text) || has_password(text) {
        HIDDEN
    } else {
        text
    }
}

/// Returns whether a text is the content of a key or identity file: in PEM, without its labels, or encoded once more
/// in base64, as in the secrets of Kubernetes.
pub fn is_key(text: &str) -> bool {
    if text.contains("-BEGIN ") || text.contains("PRIVATE KEY-") {
        return true;
    }

    // In base64, the DER of a key begins with `M`, and PEM with `LS0t`.
    text.split(|char| !is_base64(char))
        .filter(|word| word.len() >= MIN_KEY_LEN)
        .any(|word| ["MI", "MH", "MC", "LS0t"].iter().any(|start| word.starts_with(start)))
}

/// Returns whether a text is one long word with digits in it, as random tokens are.
fn is_token(text: &str) -> bool {
    let text = text.trim();
    let is_word = text.chars().all(|char| char.is_ascii_alphanumeric());
    let is_padded = text.ends_with('=') && text.chars().all(is_base64);
    let has_digit = text.contains(|char: char| char.is_ascii_digit());

    text.len() >= MIN_TOKEN_LEN && has_digit && (is_word || is_padded)
}

/// Returns whether a text has a login as URLs do, or assigns a value to something like `token`.
fn has_password(text: &str) -> bool {
    let has_login = text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
    let text = text.to_ascii_lowercase();

    has_login || ["token=", "password=", "secret="].iter().any(|name| text.contains(name))
}

fn is_base64(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '+' | '/' | '=')
}
