//! Tests that an edit changes only the bytes that the user has changed.

use proptest::prelude::*;
use quorate_values::{Notation, is_control};

/// Values that consist of the pieces that editors, or the notation itself, treat specially.
fn values() -> impl Strategy<Value = Vec<u8>> {
    let texts = ["\r\n", "\n", "\r", "\\", "\\x41", "x", "4", " ", "\t", "é", "\u{feff}", "\u{200f}", "\u{85}", "\0"];
    let text = proptest::sample::select(texts.to_vec()).prop_map(|text| text.as_bytes().to_vec());
    let piece = prop_oneof![9 => text, 1 => any::<u8>().prop_map(|byte| vec![byte])];
    proptest::collection::vec(piece, 0..12).prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5000))]

    #[test]
    fn opening_and_saving_changes_no_byte(value in values()) {
        let (notation, text) = Notation::open(&value);
        prop_assert!(!text.contains(|c| is_control(c) && !matches!(c, '\n' | '\t')), "{text:?}");
        prop_assert_eq!(&notation.save(&text), &value);
        prop_assert_eq!(&notation.save(&text.replace('\n', "\r\n")), &value);
    }

    #[test]
    fn an_addition_changes_no_other_byte(value in values()) {
        let (notation, text) = Notation::open(&value);
        prop_assert_eq!(notation.save(&format!("<{text}>")), [b"<", &value[..], b">"].concat());
    }
}

#[test]
fn only_odd_bytes_need_escapes() {
    let open = |value: &[u8]| {
        let (Notation { is_escaped, has_crlf }, text) = Notation::open(value);
        (text, is_escaped, has_crlf)
    };
    assert_eq!(open("C:\\x41\té\n".as_bytes()), ("C:\\x41\té\n".to_owned(), false, false));
    assert_eq!(open(b"a\r\nb\r\n"), ("a\nb\n".to_owned(), false, true));
    assert_eq!(open(b"a\r\nb\n"), ("a\\x0d\nb\n".to_owned(), true, false));
    assert_eq!(open(b"\\\xff\xe2\x80\x8f\r\n"), ("\\\\\\xff\\xe2\\x80\\x8f\n".to_owned(), true, true));
}

#[test]
fn a_new_line_gets_the_ending_of_the_others() {
    let (notation, text) = Notation::open(b"a\r\nb");
    assert_eq!(notation.save(&format!("{text}\nc")), b"a\r\nb\r\nc");
}
