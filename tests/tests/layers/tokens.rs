//! As much of Rust's syntax as it takes to read imports.

/// A word or a sign of the code, and its line. Comments, strings and characters are left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Token<'a> {
    pub(crate) text: &'a str,
    pub(crate) line: usize,
}

/// The code of a file, without what is only compiled for tests.
pub(crate) fn tokens(text: &str) -> Vec<Token<'_>> {
    without_tests(&all_tokens(text))
}

fn all_tokens(text: &str) -> Vec<Token<'_>> {
    let (mut tokens, mut rest, mut line) = (Vec::new(), text, 1);
    while let Some(first) = rest.chars().next() {
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        let skipped = match first {
            ' ' | '\n' => Some(1),
            '/' => comment(rest),
            '"' | '\'' | 'b' | 'c' | 'r' => literal(rest),
            _ => None,
        };
        let word = || rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let len = skipped.unwrap_or_else(|| word().max(first.len_utf8()));
        if skipped.is_none() {
            tokens.push(Token { text: &rest[..len], line });
        }
        line += rest[..len].matches('\n').count();
        rest = &rest[len..];
    }
    tokens
}

fn comment(rest: &str) -> Option<usize> {
    if rest.starts_with("//") {
        return Some(rest.find('\n').unwrap_or(rest.len()));
    }
    rest.starts_with("/*")
        .then(|| rest.find("*/").map_or(rest.len(), |end| end + 2))
}

/// The length of the string or character that `rest` begins with.
fn literal(rest: &str) -> Option<usize> {
    let prefix = ["br", "cr", "b", "c", "r", ""].into_iter().find(|prefix| {
        let quoted = rest.strip_prefix(prefix).unwrap_or_default();
        let raw = prefix.ends_with('r');
        quoted.starts_with('"') || raw && quoted.trim_start_matches('#').starts_with('"')
    });
    if let Some(prefix) = prefix {
        let open = rest.find('"')?;
        let end = format!("\"{}", "#".repeat(open - prefix.len()));
        let body = &rest[open + 1..];
        let close = if prefix.ends_with('r') {
            body.find(&end)?
        } else {
            unescaped(body, '"')?
        };
        return Some(open + 1 + close + end.len());
    }
    let body = rest.strip_prefix('\'')?;
    let is_char = body.starts_with('\\') || body.chars().nth(1) == Some('\'');
    // Otherwise it is a lifetime.
    Some(if is_char { 2 + unescaped(body, '\'')? } else { 1 })
}

/// Where the first `sign` is that no backslash precedes.
fn unescaped(body: &str, sign: char) -> Option<usize> {
    let mut escaped = false;
    body.char_indices().find_map(|(at, c)| {
        let is_end = c == sign && !escaped;
        escaped = c == '\\' && !escaped;
        is_end.then_some(at)
    })
}

/// Leaves out each item behind `#[cfg(test)]`.
fn without_tests<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    let (mut kept, mut at) = (Vec::new(), 0);
    while let Some(token) = tokens.get(at) {
        let is_test = ["#", "[", "cfg", "(", "test", ")", "]"];
        if tokens[at..].iter().map(|token| token.text).take(is_test.len()).eq(is_test) {
            at += is_test.len();
            at += item(&tokens[at..]);
        } else {
            kept.push(*token);
            at += 1;
        }
    }
    kept
}

/// How many tokens the first item, field or statement has: up to its `;` or `,`, or the end of its block.
fn item(tokens: &[Token<'_>]) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match token.text {
            "{" | "(" | "[" => depth += 1,
            "}" | ")" | "]" if depth == 0 => return at,
            "}" if depth == 1 => return at + 1,
            "}" | ")" | "]" => depth -= 1,
            ";" | "," if depth == 0 => return at + 1,
            _ => {}
        }
    }
    tokens.len()
}
