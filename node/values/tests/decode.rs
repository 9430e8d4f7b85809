//! Tests the decoder and the diff. A kube-apiserver 1.34.3 wrote the samples, during `ci/apps/values.sh --samples`.

use proptest::prelude::*;
use quorate_values::{Decoded, Format, ManagedFields, VALUE_BYTES_MAX, decode, decode_start, diff, is_control};

fn sample(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/samples/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn text(value: &[u8]) -> String {
    decode(value, ManagedFields::Omit).text
}

/// Encodes a protobuf field that is a string or a message.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let (mut bytes, mut length) = (vec![(number << 3) | 2], content.len());
    while length >= 0x80 {
        bytes.push(length as u8 | 0x80);
        length >>= 7;
    }
    [&bytes, &[length as u8][..], content].concat()
}

fn object(version: &str, kind: &str, content: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, version.as_bytes()), field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), field(1, &type_meta), field(2, content)].concat()
}

fn unified(before: Option<&str>, after: Option<&str>) -> String {
    Vec::from_iter(diff(before, after).iter().map(|line| format!("{}{}", line.mark, line.text))).join("\n")
}

fn is_safe(decoded: &Decoded) -> bool {
    let mut all = decoded.text.chars().chain(decoded.title.iter().flat_map(|title| title.chars()));
    all.all(|c| !is_control(c) || matches!(c, '\n' | '\t'))
}

#[test]
fn a_pod_has_its_names_labels_owners_and_special_types() {
    let pod = decode(&sample("pod.pb"), ManagedFields::Omit);
    assert_eq!((pod.format, pod.title.as_deref()), (Format::Yaml, Some("Pod shop/web-1")));
    assert!(pod.text.starts_with("apiVersion: v1\nkind: Pod\nmetadata:\n  name: web-1\n  namespace: shop\n"));
    for expected in [
        "  labels:\n    app: web\n    canary: \"true\"\n    version: \"1.10\"\n",
        "  ownerReferences:\n  - kind: ReplicaSet\n    name: web-5d8f\n",
        "  - name: scratch\n    emptyDir: {}\n",
        "    args:\n    - \"\"\n    - '--flag: x'\n    - \"no\"\n    - \"010\"\n",
        "      tcpSocket:\n        port: http\n",
        "  hostIPC: true\n",
        "    runAsUser: 0\n",
    ] {
        assert!(pod.text.contains(expected), "{expected} is not in\n{}", pod.text);
    }
    assert!(!pod.text.contains("hostPID") && !pod.text.contains("manager:"));
    assert!(pod.text.ends_with("\n# metadata.managedFields is not shown."));
    assert!(decode(&sample("pod.pb"), ManagedFields::Show).text.contains("    fieldsV1:\n      f:metadata:\n"));
}

#[test]
fn a_custom_resource_reads_the_same_in_json_and_cbor() {
    let [json, cbor] = ["cart.json", "cart.cbor"].map(|name| text(&sample(name)));
    assert!(json.contains("  discount: -2\n  id: 9007199254740993\n") && json.contains("  total: 12.5\n"), "{json}");
    let changed = diff(Some(&json), Some(&cbor)).into_iter().filter(|line| "-+".contains(line.mark));
    let expected = ["  generation: 1", "  generation: 2", "  paid: false", "  paid: true"];
    assert_eq!(Vec::from_iter(changed.map(|line| line.text)), expected);
}

#[test]
fn an_encrypted_value_names_its_provider() {
    assert!(text(&sample("secret.aescbc")).contains("the provider aescbc v1 and the key \"key1\""));
    assert!(text(b"k8s:enc:kms:v2:vault\n\x1b:a:b").ends_with(r#"kms v2 and the plugin "vault\n\u001b" (3 bytes)."#));
}

#[test]
fn unknown_kinds_and_fields_have_numbers() {
    let spec = [&[0x08, 7][..], &field(2, b"a"), &field(2, b"\xff")].concat();
    let content = [field(1, &field(1, b"one")), field(9, &spec)].concat();
    let rest = "metadata:\n  name: one\n\"9\":\n  \"1\": 7\n  \"2\":\n  - a\n  - base64: /w==";
    assert_eq!(text(&object("x/v1", "New", &content)), format!("apiVersion: x/v1\nkind: New\n{rest}"));
    assert_eq!(text(&object("v1", "Secret", &content)), format!("apiVersion: v1\nkind: Secret\n{rest}"));
}

#[test]
fn json_keeps_its_order_and_its_digits() {
    let json = r#" {"z,\"\\":[123456789012345678901234567890, {} ,[ ]],"a":1.10}"#;
    let expected =
        "{\n  \"z,\\\"\\\\\": [\n    123456789012345678901234567890,\n    {},\n    []\n  ],\n  \"a\": 1.10\n}";
    assert_eq!(text(json.as_bytes()), expected);
    assert_eq!(text(br#"{"a""#), r#"{"a""#);
}

#[test]
fn control_characters_are_escaped_in_every_format() {
    assert_eq!(text("a\x1b[2J\r\n\t\u{202e}".as_bytes()), "a\\u001b[2J\\r\n\t\\u202e");
    assert_eq!(text("[\"\u{9b}\"]".as_bytes()), "[\n  \"\\u009b\"\n]");
    assert_eq!(text(b"\x1b\0a"), format!("0000  {:48} ..a", "1b 00 61"));
    let named = object("v1", "Pod", &field(1, &field(1, "\u{202e}\n\x1b".as_bytes())));
    assert!(
        text(&named).ends_with("  name: \"\\u202e\\n\\\n    \\e\"") && is_safe(&decode(&named, ManagedFields::Omit))
    );
}

#[test]
fn cbor_has_binary_data_chunks_and_floats() {
    let cbor =
        b"\xd9\xd9\xf7\x9f\xd6\x41\xff\x5f\x41a\x41b\xff\xf9\x7c\x00\xfb\x44\x15\xaf\x1d\x78\xb5\x8c\x40\xf6\xff";
    assert_eq!(text(cbor), "- /w==\n- ab\n- .inf\n- 1.0e+20\n- null");
}

#[test]
fn values_beyond_a_limit_are_not_decoded() {
    let cbor = |rest: &[u8]| [b"\xd9\xd9\xf7", rest].concat();
    let nested = (0..200).fold(vec![0x08, 1], |inner, _| field(2, &inner));
    let lines = [&[0x81; 90][..], b"\x5a\x00\x02\x00\x00", &b"a\n".repeat(1 << 16)].concat();
    let indented = lines.iter().flat_map(|byte| if *byte == 0x81 { b"\xa1\x41k".to_vec() } else { vec![*byte] });
    for (value, reason) in [
        (object("x/v1", "New", &nested), "nested more than 100 levels"),
        (cbor(&[0x81; 100_000]), "nested more than 100 levels"),
        (cbor(&[0xc1; 100_000]), "nested more than 100 levels"),
        (cbor(&[&[0x9f][..], &[0; 200_001]].concat()), "more than 200000 fields"),
        (cbor(&Vec::from_iter(indented)), "would exceed 8 MiB"),
        (cbor(b"\x5b\x7f\xff\xff\xff\xff\xff\xff\xff"), "damaged"),
        (sample("pod.pb")[..200].to_vec(), "damaged"),
        (vec![0x1b; 2 << 20], "would exceed 8 MiB"),
        ([&b"[\""[..], &vec![0x7f; 2 << 20], b"\"]"].concat(), "would exceed 8 MiB"),
        (vec![b'a'; VALUE_BYTES_MAX + 1], "larger than 4 MiB"),
    ] {
        let decoded = decode(&value, ManagedFields::Omit);
        assert!(decoded.text.lines().next().unwrap().contains(reason), "{reason}: {:.200}", decoded.text);
        assert!(decoded.format == Format::Note && decoded.text.len() < 400_000);
    }
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    assert_eq!(text(deep.as_bytes()), deep);
}

#[test]
fn the_start_of_a_text_has_at_most_the_given_size() {
    let long_yaml = object("v1", "Pod", &field(1, &field(1, "é\u{202e}".repeat(9000).as_bytes())));
    for value in [sample("pod.pb"), long_yaml, b"[1,[2],3]".to_vec(), "é\x1b日".into(), vec![0; 40]] {
        let whole = text(&value);
        for limit in [0, 1, 7, whole.len() / 2, whole.len() - 1, whole.len()] {
            let start = decode_start(&value, ManagedFields::Omit, limit);
            assert!(whole.starts_with(&start.text) && (limit.saturating_sub(5)..=limit).contains(&start.text.len()));
            assert_eq!(start.is_cut, limit < whole.len(), "{limit} of {whole:.40}");
        }
    }
}

#[test]
fn a_diff_has_context_and_positions() {
    let changed = unified(Some("1\n2\n3\n4\n5\n6\n"), Some("1\n2\n3\n4\nfive\n6\n"));
    assert_eq!(changed, "@@ -2,5 +2,5 @@\n 2\n 3\n 4\n-5\n+five\n 6");
    assert_eq!(unified(Some("a"), Some("a\n")), " a\n+");
    assert_eq!([unified(None, Some("")), unified(Some("a\n"), None), unified(Some("a"), Some("a"))], ["+", "-a", ""]);
    let long = "a\n".repeat(100_001);
    assert_eq!(unified(Some(&long), Some(&(long.clone() + "b\n"))), "@@ only the first 100000 lines are compared @@");
}

/// Returns the YAML of a custom resource whose last field is `data`.
fn with_data(data: impl Into<serde_json::Value>) -> String {
    text(format!(r#"{{"apiVersion":"x/v1","kind":"K","metadata":{{"name":"n"}},"data":{}}}"#, data.into()).as_bytes())
}

#[test]
fn the_diff_of_an_embedded_file_has_only_the_changed_line() {
    assert!(with_data("all:\n\tcc a.c \n").ends_with("data: |\n  all:\n  \tcc a.c "));
    for file in ["first\n\told\nlast\n", "first \nold\nlast ", "first\r\n old\r\nlast", "\tfirst\nold\nlast"] {
        let lines = diff(Some(&with_data(file)), Some(&with_data(file.replace("old", "new"))));
        let changed = String::from_iter(lines.into_iter().filter(|line| line.mark == '+').map(|line| line.text));
        assert!(changed.contains("new") && !changed.contains("first") && !changed.contains("last"), "{changed}");
    }
}

proptest! {
    #[test]
    fn a_parser_reads_an_embedded_file_back(file in "[a\t\n \"#-]{0,12}|[a\t\n\r \\\\]{0,12}|[a\t\n\u{fdd0}]{0,6}") {
        let yaml = with_data(serde_json::json!([{ "file": file }])) + "\n";
        let mut input = yaml.as_bytes();
        let mut parser = libyaml_safer::Parser::new();
        parser.set_input_string(&mut input);
        let scalars = parser.filter_map(|event| match event.unwrap().data {
            libyaml_safer::EventData::Scalar { value, .. } => Some(value),
            _ => None,
        });
        prop_assert_eq!(scalars.last(), Some(file));
    }

    #[test]
    fn a_float_keeps_its_last_digit(number in prop::num::f64::NORMAL) {
        prop_assert_eq!(with_data(number).rsplit(' ').next().unwrap().parse(), Ok(number));
    }

    #[test]
    fn a_damaged_object_is_safe_to_show_and_to_compare(
        name in prop::sample::select(&["deployment.pb", "pod.pb", "cart.json", "cart.cbor", "secret.aescbc"][..]),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..8), 1..5),
        limit in 0..4000_usize,
    ) {
        let mut value = sample(name);
        let before = decode(&value, ManagedFields::Show);
        for (at, byte, kind) in changes {
            let at = at.index(value.len());
            match kind {
                0 => value.insert(at, byte),
                1 => value.truncate(at + 1),
                2 => value.extend_from_within(at..),
                3 => value[at] ^= 1 << (byte % 8),
                _ => value[at] = byte,
            }
        }
        let (after, start) = (decode(&value, ManagedFields::Show), decode_start(&value, ManagedFields::Show, limit));
        prop_assert!(is_safe(&after) && start.text.len() <= limit && after.text.starts_with(&start.text));
        for text in [&after.text, &start.text] {
            prop_assert_eq!(diff(Some(&before.text), Some(text)).is_empty(), before.text == *text);
        }
    }
}
