use serde_json::{Value, json};

use dchan_report::internal::Json;

use super::*;

/// Returns at most so many bytes with each read.
struct Chunked<'a>(&'a [u8], usize);

impl Read for Chunked<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.1.min(buffer.len());
        self.0.read(&mut buffer[..len])
    }
}

/// A pipe whose writer is silent. A real one would block.
struct Silent;

impl Read for Silent {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Each message as its number and its text. JSON is in its shortest form, and `!` if it is invalid.
fn shown(from: impl Read, format: Format, end: u8, limit: u64) -> (Vec<String>, io::Result<()>) {
    let mut found = Vec::new();
    let ended = read_lines(from, format, end, limit, |batch| {
        found.extend(batch);
        true
    });
    let show = |(number, line): Message| match line {
        Line::TooLong => format!("{number} too long"),
        Line::Whole(text) if format == Format::Json => match Json::read(&text) {
            Ok(value) => format!("{number} {}", serde_json::to_string(&value).unwrap()),
            Err(_) => format!("{number} !"),
        },
        Line::Whole(text) => format!("{number} {}", String::from_utf8_lossy(&text)),
    };
    (found.into_iter().map(show).collect(), ended)
}

/// The messages of an input, which must not depend on how it is cut into reads.
#[track_caller]
fn messages(input: impl AsRef<[u8]>, format: Format) -> Vec<String> {
    let [whole, others @ ..] = [usize::MAX, 1, 3].map(|size| {
        let (found, ended) = shown(Chunked(input.as_ref(), size), format, b'\n', 1000);
        ended.unwrap();
        found
    });
    others.iter().for_each(|other| assert_eq!(*other, whole));
    whole
}

#[track_caller]
fn values(input: &str) -> Vec<String> {
    messages(input, Format::Json)
}

/// A text in UTF-16 and UTF-32, in both byte orders.
fn wide(text: &str) -> Vec<Vec<u8>> {
    vec![
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.chars().flat_map(|char| u32::from(char).to_le_bytes()).collect(),
        text.chars().flat_map(|char| u32::from(char).to_be_bytes()).collect(),
    ]
}

/// A text in each encoding with its byte order mark, and in UTF-8 without one.
fn encodings(text: &str) -> Vec<Vec<u8>> {
    let marked = format!("\u{feff}{text}");
    [wide(&marked), vec![marked.into(), text.into()]].concat()
}

#[test]
fn values_of_several_lines_are_messages() {
    assert_eq!(values("\n{\n  \"a\": [\n    1\n  ]\n}\n\n[\n2\n]"), [r#"2 {"a":[1]}"#, "8 [2]"]);
    assert_eq!(values("{\"a\":\n1}{\"b\":\n2} 3 \"x\"\nnull\n").len(), 5);
    assert_eq!(values("[\n1]\u{feff}[2]\u{feff}[3]\n4"), ["1 [1]", "2 [2]", "2 [3]", "3 4"]);
    let brackets = "[\n\"]\",\n\"\\\"]\",\n\"\\\\\",\n\"{\",\n1\n]\n7";
    assert_eq!(values(brackets), [r#"1 ["]","\"]","\\","{",1]"#, "8 7"]);
}

#[test]
fn a_stream_ends_at_its_first_error() {
    for broken in ["{\n\"a\": [\n1\n2\n]\n}", "[\n1,\n2,\n3,\n4,\n5", "[\n\"a\n\"b\"\n]", "no", "]"]
    {
        assert_eq!(values(&format!("[\n0\n]\n{broken}\n9\n")), ["1 [0]", "4 !"], "{broken}");
    }
}

#[test]
fn a_broken_first_value_of_several_lines_ends_the_input() {
    for broken in [
        "{\n\"cc\": [\n\"bob\",\n\"eve\"\n],\n}",
        "{\"to\": 1,\n\"cc\": [\n\"eve\"\n],\n}",
        "[\n{\"a\":1},\n{\"a\":2}",
        "[\n2",
    ] {
        assert_eq!(values(&format!("{broken}\n9\n")), ["1 !"], "{broken}");
    }
}

#[test]
fn lines_go_on_after_an_error_also_in_the_first_one() {
    for broken in ["{\"a\": 1", "{\"a\":", "{\"a\": 1,", "\"open", "tru", "no JSON", "1 2"] {
        let input = format!("{broken}\n{{\"b\":2}}\n\n{broken}\n3\n");
        assert_eq!(values(&input), ["1 !", r#"2 {"b":2}"#, "4 !", "5 3"], "{broken}");
    }
    assert_eq!(values("  1\n \t\n  2\r\n\r\n"), ["1 1", "3 2"]);
}

#[test]
fn a_pretty_printed_value_among_lines_is_not_taken_apart() {
    assert_eq!(values("{}\n[\n  1,\n  2\n]\n3\n"), ["1 {}", "2 [1,2]", "6 3"]);
    assert_eq!(values("0\n{\n  \"a\": [\n    1\n  ],\n}\n[\n  2\n]\n"), ["1 0", "2 !", "7 [2]"]);
    assert_eq!(values("{\n  \"a\": [\n    1\n"), ["1 !"]);

    // Python's `pprint` begins a value in its first line, and some tools do not indent.
    assert_eq!(values("0\n[1,\n 2]\n[\n3\n]\n"), ["1 0", "2 [1,2]", "4 [3]"]);
    assert_eq!(values("0\n[{\n  no\n}, {\n  1\n}]\n  2\n"), ["1 0", "2 !", "7 2"]);
    assert_eq!(values("0\nlist = [\n  1\n]\n2\n"), ["1 0", "2 !", "5 2"]);
    assert_eq!(values("  0\n  [\n  1\n  2\n"), ["1 0", "2 !", "3 1", "4 2"]);
}

#[test]
fn each_of_many_unclosed_lines_is_one_invalid_value() {
    let input = format!("0\n{}", "[\n".repeat(100_000));
    let mut count = 0;
    let ended = read_lines(input.as_bytes(), Format::Json, b'\n', 1 << 20, |chunk| {
        count += chunk.len();
        true
    });
    ended.unwrap();
    assert_eq!(count, 1 + 100_000);
}

#[test]
fn no_prefix_of_a_pretty_printed_stream_yields_a_fragment() {
    let all =
        [json!({"a": ["x", "y"], "b": {"c": [1, [2]]}}), json!({}), json!([{"d": [true]}, 3])];
    for first in 0..all.len() {
        let all: Vec<&Value> = all.iter().cycle().skip(first).take(all.len()).collect();
        let text: String = all.iter().map(|value| format!("{value:#}\n")).collect();
        for cut in 0..=text.len() {
            let (found, _) = shown(&text.as_bytes()[..cut], Format::Json, b'\n', 1000);
            let found = found.iter().map(|found| found.split_once(' ').unwrap().1);
            let found: Vec<_> = found.filter(|found| *found != "!").collect();
            let count = if cut == text.len() { all.len() } else { found.len() };
            let expected: Vec<_> = all.iter().take(count).map(|value| value.to_string()).collect();
            assert_eq!(found, expected, "{}", &text[..cut]);
        }
    }
}

#[test]
fn a_value_above_the_limit_is_not_taken_apart() {
    let many = "  1,\n".repeat(300);
    let long = format!("  \"{}\",\n", "x".repeat(1000));
    for items in [&many, &long] {
        let large = format!("[\n{items}  2\n]\n");
        assert_eq!(values(&large), ["1 too long"]);
        assert_eq!(values(&format!("[\n0]\n{large}3\n")), ["1 [0]", "3 too long"]);
        assert_eq!(values(&format!("0\n{large}")), ["1 0", "2 too long"]);
    }
}

#[test]
fn a_message_does_not_wait_for_the_next_one() {
    let so_far = |input: &str| shown(input.as_bytes().chain(Silent), Format::Json, b'\n', 1000).0;
    assert_eq!(so_far("1\n"), ["1 1"]);
    assert_eq!(so_far("[\n1,\n2,\n3,\n4\n]\n"), ["1 [1,2,3,4]"]);
    assert_eq!(so_far("{\"a\":\n1\n2\n"), ["1 !", "2 1", "3 2"]);
    assert_eq!(so_far("0\n[\n  1\n]\n"), ["1 0", "2 [1]"]);
}

#[test]
fn a_message_is_refused_when_it_passes_the_limit_and_not_at_its_end() {
    let so_far = |input: &str, format| shown(input.as_bytes().chain(Silent), format, b'\n', 1000).0;
    let long = "1".repeat(1001);
    for format in [Format::Bytes, Format::Text, Format::Json] {
        assert_eq!(so_far(&format!("0\n{long}"), format), ["1 0", "2 too long"]);
    }

    for items in [&long, &"  1,\n".repeat(300)] {
        assert_eq!(so_far(&format!("[\n{items}"), Format::Json), ["1 too long"]);
        assert_eq!(so_far(&format!("0\n[\n{items}"), Format::Json), ["1 0", "2 too long"]);
        assert_eq!(so_far(&format!("[\n0]\n[\n{items}"), Format::Json), ["1 [0]", "3 too long"]);
    }
}

#[test]
fn json_and_text_are_the_same_in_each_encoding() {
    // The bytes of `Ċ` in UTF-16 include a newline.
    for input in encodings("{\"a\": \"äĊ🦀\"}\r\n\r\n\u{feff}2\r\n") {
        assert_eq!(messages(&input, Format::Json), [r#"1 {"a":"äĊ🦀"}"#, "3 2"]);
        assert_eq!(messages(&input, Format::Text), [r#"1 {"a": "äĊ🦀"}"#, "3 2"]);
    }
    for input in encodings("") {
        assert_eq!([messages(&input, Format::Json), messages(&input, Format::Text)], [[""; 0]; 2]);
    }
    for input in encodings("7").into_iter().chain(encodings("\n7\n")) {
        let Line::Whole(text) = read_file(&*input, Format::Json, 9).unwrap() else {
            panic!()
        };
        assert_eq!(Json::read(&text), Json::read(b"7"));
        assert_eq!(read_file(&*input, Format::Bytes, 99).unwrap(), Line::Whole(input.into()));
    }
}

#[test]
fn a_wide_encoding_without_its_mark_is_refused_by_name() {
    let texts = [("1\n2\n", Format::Json), ("a", Format::Text), ("上海\n北京\n", Format::Text)];
    for (text, format) in texts {
        for input in wide(text) {
            let (found, ended) = shown(&*input, format, b'\n', 1000);
            assert_eq!(found, [""; 0]);
            assert!(ended.unwrap_err().to_string().contains("without a byte order mark"));
        }
    }
    for input in wide("[1]") {
        assert!(read_file(&*input, Format::Json, 99).unwrap_err().to_string().contains("iconv"));
    }

    // Other NUL bytes do not end JSON Lines.
    assert_eq!(values("[1]\n\0\0\n2\n"), ["1 [1]", "2 !", "3 2"]);
}

#[test]
fn text_ends_at_a_line_in_another_encoding() {
    for (line, cause) in [(&b"caf\xe9\r"[..], "line 2 is not UTF-8"), (b"a\0b", "line 2 has NUL")] {
        let input = [b"one\n", line, b"\nthree\n"].concat();
        let (found, ended) = shown(&*input, Format::Text, b'\n', 1000);
        assert_eq!(found, ["1 one"]);
        assert!(ended.unwrap_err().to_string().starts_with(cause));
    }
}

#[test]
fn the_mark_may_arrive_in_pieces_where_nul_ends_the_messages() {
    for input in encodings("\"a\"\x002\0") {
        let (found, ended) = shown(Chunked(&input, 1), Format::Json, 0, 1000);
        ended.unwrap();
        assert_eq!(found, [r#"1 "a""#, "2 2"]);
    }
}

#[test]
fn text_has_any_line_ends_and_no_blank_lines() {
    assert_eq!(messages("a\rb \r\r \n\nc\r\nd\r", Format::Text), ["1 a", "2 b ", "6 c", "7 d"]);
}

#[test]
fn invalid_utf_16_is_an_error_after_the_lines_before_it() {
    for (end, why) in
        [(&b"\x00\xd8b\x00"[..], "has an invalid character"), (b"b", "ends within a character")]
    {
        let input = [b"\xff\xfea\x00\n\x00", end].concat();
        let (found, ended) = shown(&*input, Format::Text, b'\n', 1000);
        assert_eq!(found, ["1 a"]);
        assert_eq!(ended.unwrap_err().to_string(), format!("it begins as UTF-16LE, but {why}"));
    }
}

#[test]
fn invalid_utf_32_is_an_error_after_the_lines_before_it() {
    let input = [0xfeff, 0x61, 0x0a, 0x11_0000, 0x0a].map(u32::to_be_bytes).concat();
    let (found, ended) = shown(&*input, Format::Text, b'\n', 1000);
    assert_eq!(found, ["1 a"]);
    assert!(
        ended
            .unwrap_err()
            .to_string()
            .contains("UTF-32BE, but has an invalid character")
    );
}

#[test]
fn bytes_and_parts_that_end_with_nul_stay_as_they_are() {
    assert_eq!(messages("\u{feff}a\r\n\n b", Format::Bytes), ["1 \u{feff}a\r", "2 ", "3  b"]);
    let (found, _) = shown(&b"1\x002\x00[\n3\x00]\x00"[..], Format::Json, 0, 1000);
    assert_eq!(found, ["1 1", "2 2", "3 !", "4 !"]);
}

#[test]
fn the_size_of_files_is_known_before_they_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, "four").unwrap();
    let size = |files: &[&Path]| Source::Files(files.iter().map(PathBuf::from).collect()).size();
    assert_eq!(size(&[&file, &file]), Some(10));
    assert_eq!(size(&[&file, Path::new("-")]), None);
    assert_eq!(size(&[&file, &dir.path().join("none")]), None);
}

#[test]
fn a_file_is_one_message_up_to_the_limit() {
    let bytes: Vec<u8> = (0..=255).collect();
    let read = |limit| read_whole(&*bytes, limit).unwrap();
    assert_eq!(read(256), Line::Whole(Bytes::from(bytes.clone())));
    assert_eq!(read(255), Line::TooLong);
    assert_eq!(read_whole(bytes.as_slice().chain(Silent), 3).unwrap(), Line::TooLong);
    assert_eq!(read_whole(io::empty(), 3).unwrap(), Line::Whole(Bytes::new()));
}
