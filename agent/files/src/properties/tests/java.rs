//! Checks that the real `java.util.Properties` class loads edited files correctly. The test needs Java. The
//! `tests/long` suite installs Java and runs the test in its `properties` part.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use encoding_rs::mem::encode_latin1_lossy;

use super::*;

type LoadedJavaProperties = BTreeMap<String, String>;

const SAMPLE_FILES: [&str; 6] = [
    "# Zugang für den Pool\ndb.host=10.0.0.1\ndb.hosts = a, b,c\ndb.password=alt\n",
    "db.host : 10.0.0.1\n! db.host=old\n  db.hosts=a,\\\n    b,\\\n    c\n\ndb.password\n",
    "db.host 10.0.0.1\ndb.hosts a\\,b\\,c\nname=Größe\\: groß\n",
    "db.host=1\n\ndb.host=2\nother=b\ndb.hosts=c\nlast=x \\\n",
    "a\\ b=c\\=d\\u00e9\n#\\\ndb.hosts=\n\\\n#x\npath=C\\:\\\\temp\n",
    "",
];

const EDITS: [&str; 6] = ["nothing", "set", "set new", "unset", "remove", "add"];

fn edit(document: &mut PropertiesDocument, edit_name: &str) {
    match edit_name {
        "set" => document.set("db.host", "grün:=#"),
        "set new" => document.set("größe b", " x\\"),
        "unset" => document.unset("db.host"),
        "remove" => document.remove_from_list("*", "b"),
        "add" => document.add_to_list("db.hosts", "ö"),
        _ => false,
    };
}

/// Returns the properties that Java should load after the named edit, given those that it loaded before the edit.
fn expected_properties(mut read: LoadedJavaProperties, edit_name: &str) -> LoadedJavaProperties {
    let items = |value: &str| value.split(',').map(|item| item.trim().to_owned()).collect::<Vec<_>>();
    match edit_name {
        "set" => drop(read.insert("db.host".into(), "grün:=#".into())),
        "set new" => drop(read.insert("größe b".into(), " x\\".into())),
        "unset" => drop(read.remove("db.host")),
        "remove" => read.values_mut().filter(|value| items(value).iter().any(|item| item == "b")).for_each(|value| {
            *value = items(value).into_iter().filter(|item| item != "b").collect::<Vec<_>>().join(",");
        }),
        "add" => {
            let list = read.entry("db.hosts".into()).or_default();
            let mut all: Vec<String> = items(list).into_iter().filter(|item| !item.is_empty()).collect();
            all.push("ö".to_owned());
            *list = all.join(",");
        }
        _ => {}
    }
    read
}

/// Prepares loaded properties for comparison by trimming the white space around list items. Also drops two kinds of
/// keys: a key that starts with a byte order mark, and the empty key that Java reads from a trailing backslash.
fn normalize(read: &LoadedJavaProperties) -> LoadedJavaProperties {
    let is_compared = |key: &str| !key.is_empty() && !key.starts_with("ï»¿");
    let items = |value: &str| value.split(',').map(str::trim).collect::<Vec<_>>().join(",");
    read.iter().filter(|(key, _)| is_compared(key)).map(|(key, value)| (key.clone(), items(value))).collect()
}

fn load_with_java(files: &Path, stored: &Path) -> BTreeMap<String, LoadedJavaProperties> {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/properties/tests/Read.java");
    let output = Command::new("java").arg(program).args([files, stored]).output().expect("a JDK");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = |numbers: &str| {
        let units = numbers
            .as_bytes()
            .chunks(4)
            .map(|unit| u16::from_str_radix(std::str::from_utf8(unit).expect("digits"), 16).expect("four digits"));
        String::from_utf16(&units.collect::<Vec<_>>()).expect("valid UTF-16")
    };
    let line = |line: &str| {
        let mut words = line.split(' ');
        let name = words.next().expect("a name").to_owned();
        let read = words.map(|word| word.split_once('=').expect("a key")).map(|(key, value)| (text(key), text(value)));
        (name, read.collect::<LoadedJavaProperties>())
    };
    String::from_utf8(output.stdout).expect("ASCII").lines().map(line).collect()
}

#[test]
#[ignore = "requires a JDK, which tests/long installs"]
fn java_loads_edited_properties_in_every_encoding() {
    let directory = tempfile::tempdir().unwrap();
    let [files, stored] = ["files", "stored"].map(|name| directory.path().join(name));
    [&files, &stored].into_iter().for_each(|subdirectory| fs::create_dir(subdirectory).unwrap());
    let mut names = Vec::new();
    for (number, text) in SAMPLE_FILES.into_iter().enumerate() {
        for end in ["\n", "\r\n", "\r"] {
            for ended in [true, false] {
                let text = if ended { text } else { text.trim_end_matches('\n') };
                let text = text.replace('\n', end);
                let marked = format!("\u{feff}{text}");
                let saved = [encode_latin1_lossy(&text).into_owned(), text.into_bytes(), marked.into_bytes()];
                for (saved, bytes) in saved.iter().enumerate() {
                    let name = format!("{number}-{}-{ended}-{saved}", end.escape_debug().to_string().replace('\\', ""));
                    for edit_name in EDITS {
                        let mut document = PropertiesDocument::parse(bytes);
                        edit(&mut document, edit_name);
                        fs::write(files.join(format!("{name}-{}", edit_name.replace(' ', "-"))), document.to_bytes())
                            .unwrap();
                    }
                    names.push(name);
                }
            }
        }
    }
    let read = load_with_java(&files, &stored);
    assert_eq!(read.len(), names.len() * EDITS.len());
    for name in names {
        for edit_name in EDITS {
            let file = format!("{name}-{}", edit_name.replace(' ', "-"));
            let (before, after) = (&read[&format!("{name}-nothing")], &read[&file]);
            let expected = normalize(&expected_properties(normalize(before), edit_name));
            assert_eq!(normalize(after), expected, "{file}: {}", fs::read(files.join(&file)).unwrap().escape_ascii());
            // Also check that Baton's parser correctly reads a file written by `java.util.Properties.store`.
            let own: LoadedJavaProperties =
                PropertiesDocument::parse(&fs::read(stored.join(&file)).unwrap()).java_entries().into_iter().collect();
            assert_eq!(own, *after, "{file}, stored");
        }
    }
}
