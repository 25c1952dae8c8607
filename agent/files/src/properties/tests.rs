//! Tests the properties editor on realistic files and on arbitrary bytes.

use proptest::prelude::*;

use super::*;

mod java;

fn edited(before: &str, edit: impl FnOnce(&mut PropertiesDocument) -> bool) -> String {
    let mut document = PropertiesDocument::parse(before.as_bytes());
    assert!(edit(&mut document), "nothing was changed");
    String::from_utf8(document.to_bytes()).unwrap()
}

#[test]
fn setting_property_preserves_rest_of_file() {
    let file = "# db\r\n! old\r\n\r\n  db.host : a\r\ndb.port=5432\r\npath \\\r\n   /opt\r\nlast = x";
    for (key, value, from, to) in [
        ("db.host", "b", "db.host : a", "db.host : b"),
        ("db.port", "5433", "port=5432", "port=5433"),
        ("path", "/srv", "path \\\r\n   /opt", "path \\\r\n   /srv"),
        ("last", "y=z:1", "last = x", "last = y=z:1"),
    ] {
        assert_eq!(edited(file, |document| document.set(key, value)), file.replace(from, to));
    }
    assert!(!PropertiesDocument::parse(file.as_bytes()).set("path", "/opt"), "it has this value already");
}

#[test]
fn new_property_uses_existing_line_ending() {
    let set = |document: &mut PropertiesDocument| document.set("k", "v");
    assert_eq!(edited("", set), "k=v\n");
    assert_eq!(edited("a=1\n", set), "a=1\nk=v\n");
    assert_eq!(edited("a=1\r\n", set), "a=1\r\nk=v\r\n");
    assert_eq!(edited("a=1", set), "a=1\nk=v");
    assert_eq!(edited("#c\r\na=1", set), "#c\r\na=1\r\nk=v");
    let swallowing = edited("a=1\\", set);
    assert_eq!(PropertiesDocument::parse(swallowing.as_bytes()).get("k").as_deref(), Some("v"), "{swallowing:?}");
}

#[test]
fn duplicate_key_is_edited_at_every_occurrence() {
    let file = "a=1\nb=2\na=3\n";
    assert_eq!(PropertiesDocument::parse(file.as_bytes()).get("a").as_deref(), Some("3"), "the last value wins");
    assert_eq!(edited(file, |document| document.set("a", "4")), "a=4\nb=2\na=4\n");
    assert_eq!(edited(file, |document| document.set("a", "3")), "a=3\nb=2\na=3\n");
    assert_eq!(edited(file, |document| document.unset("a")), "b=2\n");
    assert_eq!(edited(file, |document| document.add_to_list("a", "3")), "a=1,3\nb=2\na=3\n");
}

#[test]
fn list_edits_preserve_other_items_and_spacing() {
    let remove = |line: &str, item: &str| edited(line, |document| document.remove_from_list("*", item));
    assert_eq!(remove("p=one,two,three\n", "two"), "p=one,three\n");
    assert_eq!(remove("p = one, two, three\n", "one"), "p = two, three\n");
    assert_eq!(remove("p = one, two, three\n", "three"), "p = one, two\n");
    assert_eq!(remove("p=one\n", "one"), "p=\n");
    assert_eq!(remove("p=one,\\\n   two,\\\n   three\n", "two"), "p=one,\\\n   three\n");
    assert_eq!(remove("p=one,\\\n   two\n", "one"), "p=two\n");
    assert_eq!(remove("# one\np=one,x\nq=y\nr=y,one\n", "one"), "# one\np=x\nq=y\nr=y\n");
    assert_eq!(remove("p a,=b\n", "a"), "p \\=b\n", "an unescaped = after white space would be read as the separator");
    assert!(!PropertiesDocument::parse(b"p=oneself\n").remove_from_list("*", "one"));
    let add = |line: &str| edited(line, |document| document.add_to_list("p", "new"));
    assert_eq!(add("p=one\n"), "p=one,new\n");
    assert_eq!(add("p : one, two\n"), "p : one, two, new\n");
    assert_eq!(add("p=\n"), "p=new\n");
    assert_eq!(add("q=1"), "q=1\np=new");
    assert!(!PropertiesDocument::parse(b"p=one , new\n").add_to_list("p", "new"));
}

#[test]
fn escaped_comma_still_counts_as_list_separator() {
    let file = "db.hosts=10.0.0.1\\,10.0.0.2\nnext=1\n";
    let remove = |file: &str, item: &str| edited(file, |document| document.remove_from_list("*", item));
    assert_eq!(remove(file, "10.0.0.2"), "db.hosts=10.0.0.1\nnext=1\n");
    assert_eq!(remove(file, "10.0.0.1"), "db.hosts=10.0.0.2\nnext=1\n");
    assert_eq!(remove("p=a\\u002Cb,c\n", "b"), "p=a,c\n");
    assert_eq!(remove("p=a\\\\,b\n", "b"), "p=a\\\\\n", "the escaped backslash belongs to the item");
    assert_eq!(edited(file, |document| document.add_to_list("db.hosts", "x")), file.replace(".2", ".2\\,x"));
}

/// The test cases are taken from the documentation of `java.util.Properties.load`.
#[test]
fn properties_parser_matches_java_properties_load() {
    /// A test case: the bytes of a file, and the key-value pairs that Java reads from it.
    type PropertiesParseCase = (&'static [u8], &'static [(&'static str, &'static str)]);
    let rows: &[PropertiesParseCase] = &[
        (b"Truth = Beauty\n\tTruth:B\nTruth\t\t\t:C", &[("Truth", "Beauty"), ("Truth", "B"), ("Truth", "C")]),
        (b"fruits  apple, \\\n  cantaloupe\\\n , grapes", &[("fruits", "apple, cantaloupe, grapes")]),
        (b"cheeses", &[("cheeses", "")]),
        (
            b"url=jdbc:postgresql://h:5432/db?a=b # no comment",
            &[("url", "jdbc:postgresql://h:5432/db?a=b # no comment")],
        ),
        (b"a\\ b\\:c\\=d=e", &[("a b:c=d", "e")]),
        (b"k=x\\ty\\u00e9\\\\\\z\\", &[("k", "x\ty\u{e9}\\z")]),
        (b"k = v \n", &[("k", "v ")]),
        (b"k==v\nl=:v\nm :=v", &[("k", "=v"), ("l", ":v"), ("m", "=v")]),
        (b"k\x0cv", &[("k", "v")]),
        // A trailing backslash does not continue a comment onto the next line.
        (b"#c\\\n!d\\\r\nk=v", &[("k", "v")]),
        (b"\\\n#c\nk=v", &[("k", "v")]),
        (b"k=v\\\n#c", &[("k", "v#c")]),
        (b"k=v\\\n\nl=w", &[("k", "v"), ("l", "w")]),
        (b"k=v\\\r\n  w\rl=x", &[("k", "vw"), ("l", "x")]),
        (b"k\\\n  ey=v", &[("key", "v")]),
        (b"k=\\u00\\\ne9", &[("k", "\u{e9}")]),
        (b"=v\n:w", &[("", "v"), ("", "w")]),
        (b"k\\", &[("k", "")]),
        (b"  \n\t#c\n !c\n", &[]),
        // Each byte is one Latin-1 character.
        (b"gr\xf6\xdfe=\xe9", &[("größe", "é")]),
        ("größe=é".as_bytes(), &[("grÃ¶Ã\u{9f}e", "Ã©")]),
        (b"\xef\xbb\xbfk=v\nl=w", &[("ï»¿k", "v"), ("l", "w")]),
        // This file has the format that `java.util.Properties.store` writes.
        (b"#Mon Dec 21 00:00:00 UTC 2026\n\\#k\\ ey=\\ v\\=\\:\\#\\!\\u00F6\\n\n", &[("#k ey", " v=:#!ö\n")]),
    ];
    for (file, read) in rows {
        let loaded = PropertiesDocument::parse(file).java_entries();
        let loaded: Vec<(&str, &str)> = loaded.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(loaded, *read, "{}", file.escape_ascii());
    }
}

#[test]
fn written_properties_decode_identically_as_latin1_and_utf8() {
    let set = |file: &str, key: &str, value: &str| edited(file, |document| document.set(key, value));
    assert_eq!(set("# Größe\ndb.password=old\n", "db.password", "Pa§ß1"), "# Größe\ndb.password=Pa\\u00A7\\u00DF1\n");
    assert_eq!(set("a=1\n", "city", "Köln 𝄞"), "a=1\ncity=K\\u00F6ln \\uD834\\uDD1E\n");
    // The existing value is correct in UTF-8, but Java would decode it as Latin-1, so it is rewritten as an escape.
    assert_eq!(set("a=ü\n", "a", "ü"), "a=\\u00FC\n");
    assert_eq!(set("größe=1\nü=ü\n", "größe", "1"), "gr\\u00F6\\u00DFe=1\nü=ü\n");
    assert_eq!(edited("a=x, größe\n", |document| document.add_to_list("a", "größe")), "a=x, gr\\u00F6\\u00DFe\n");
    // Java treats a byte order mark as part of the first key. Editing another key leaves the mark in place.
    assert_eq!(set("\u{feff}k=1\nl=2\n", "l", "3"), "\u{feff}k=1\nl=3\n");
    assert_eq!(set("\u{feff}k=1\r\n", "k", "2"), "\u{feff}\r\nk=2\r\n");
    assert_eq!(edited("\u{feff}k=1\nl=2\n", |document| document.unset("k")), "\u{feff}\nl=2\n");
    let mut latin1 = PropertiesDocument::parse(b"name=M\xfcller\n");
    assert_eq!(latin1.get("name").as_deref(), Some("Müller"));
    assert!(!latin1.set("name", "Müller"), "Java already reads this value");
    assert!(latin1.set("city", "Köln"));
    assert_eq!(latin1.to_bytes(), b"name=M\xfcller\ncity=K\\u00F6ln\n");
}

/// Returns all keys in file order, including duplicates. `utf8` is whether the file was decoded as UTF-8 before the
/// edit.
fn keys(document: &PropertiesDocument, utf8: bool) -> Vec<String> {
    document.entries().map(|entry| decode_with_charset(&entry.key, utf8)).collect()
}

/// Generates arbitrary bytes, biased towards properties syntax.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let pieces = prop_oneof![
        Just("key".to_owned()),
        Just("k".to_owned()),
        Just("*a,b".to_owned()),
        "[ =:,\\\\#!\t\x0c\n\r]",
        Just("\\\n  ".to_owned()),
        Just("\r\n".to_owned()),
        Just("\\u00e9".to_owned()),
        "[a-z0-9é]{0,4}",
    ];
    prop_oneof![
        8 => prop::collection::vec(pieces, 0..40).prop_map(|pieces| pieces.concat().into_bytes()),
        1 => prop::collection::vec(any::<u8>(), 0..60),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn parsed_properties_serialize_to_original_bytes(bytes in bytes()) {
        prop_assert_eq!(PropertiesDocument::parse(&bytes).to_bytes(), bytes);
    }

    #[test]
    fn property_value_is_read_back_unchanged_under_java_rules(
        bytes in bytes(), key in "k|key|[a-z .:=#!é\\\\]{1,6}", value in "[ -~éü\t\n\r𝄞\\\\]{0,12}",
    ) {
        let before = PropertiesDocument::parse(&bytes);
        let mut after = before.clone();
        let changed = after.set(&key, &value);
        prop_assert!(changed || before.get(&key).as_ref() == Some(&value), "a different value was left unchanged");
        let read = PropertiesDocument::parse(&after.to_bytes());
        let loaded = read.java_entries();
        prop_assert!(loaded.iter().any(|(other, _)| *other == key));
        prop_assert!(loaded.iter().all(|(other, read)| *other != key || *read == value), "Java reads {:?}", loaded);
        // The other entries keep their order and values.
        let others = |document: &PropertiesDocument| {
            let others = document.entries().filter(|entry| !entry.has_key(&key, before.utf8));
            others.map(|entry| [&entry.key, &entry.value].map(|raw| decode_with_charset(raw, before.utf8))).collect::<Vec<_>>()
        };
        prop_assert_eq!(others(&read), others(&before));
        let mut again = read.clone();
        prop_assert!(!again.set(&key, &value), "the second time changed something");
        prop_assert_eq!(again.to_bytes(), after.to_bytes());
    }

    #[test]
    fn reverting_property_change_restores_original_value_and_key_list(bytes in bytes(), value in "[a-z ]{0,8}") {
        let before = PropertiesDocument::parse(&bytes);
        for key in keys(&before, before.utf8) {
            let original = before.get(&key).unwrap();
            let mut document = before.clone();
            document.set(&key, &value);
            document.set(&key, &original);
            let read = PropertiesDocument::parse(&document.to_bytes());
            // The edit may have removed the file's only invalid UTF-8 byte, which changes how the keys are decoded.
            // Skip the comparison in that case.
            if read.utf8 == before.utf8 {
                prop_assert_eq!(read.get(&key), Some(original));
            }
            prop_assert_eq!(keys(&read, before.utf8), keys(&before, before.utf8));
        }
    }

    #[test]
    fn setting_property_changes_only_its_value_bytes(bytes in bytes(), value in "[a-z]{1,8}") {
        let before = PropertiesDocument::parse(&bytes);
        for key in keys(&before, before.utf8) {
            let mut of_key = before.entries().filter(|entry| entry.has_key(&key, before.utf8));
            let (Some(entry), None) = (of_key.next(), of_key.next()) else { continue };
            let mut after = before.clone();
            if !is_unambiguous(&entry.key, before.utf8) || !after.set(&key, &value) {
                continue;
            }
            let (old, new) = (before.to_bytes(), after.to_bytes());
            let head = old.iter().zip(&new).take_while(|(a, b)| a == b).count();
            let tail = old[head..].iter().rev().zip(new[head..].iter().rev()).take_while(|(a, b)| a == b).count();
            // If the file ends with a key and an unpaired backslash, setting the value also removes that backslash.
            // Allow for that extra byte.
            let lone = usize::from(entry.separator.is_empty() && ends_with_open_escape(&entry.key));
            prop_assert!(old.len() - head - tail <= entry.value.len() + lone, "more than the value was replaced");
            prop_assert!(new.len() - head - tail <= value.len() + 1, "more than the value was written");
        }
    }

    #[test]
    fn list_item_removal_and_addition_are_idempotent(bytes in bytes()) {
        let mut document = PropertiesDocument::parse(&bytes);
        let (before, utf8) = (keys(&document, document.utf8), document.utf8);
        document.remove_from_list("*", "a");
        let mut read = PropertiesDocument::parse(&document.to_bytes());
        prop_assert_eq!(keys(&read, utf8), before);
        prop_assert!(!read.remove_from_list("*", "a"));
        read.add_to_list("k", "zz");
        let mut again = PropertiesDocument::parse(&read.to_bytes());
        prop_assert!(!again.add_to_list("k", "zz"));
    }
}
