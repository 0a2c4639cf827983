//! The files of a Compose project, and the manifest of a pushed image.

use std::collections::BTreeSet;
use std::rc::Rc;

use goat_compose_file::{dotenv, template, text, words, yaml};
use goat_proto::v1::{ImageFile, ImageManifest};
use prost::Message;

pub(super) fn text_samples() -> Vec<Vec<u8>> {
    let variables = "export A='x y' # it's\nB=\"\\0101\\n${A:-{a}}\"\nC: $$B${D:+$A} && `a b` $(c)\nD\n";
    vec![variables.into(), "\u{feff}A=é\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect()]
}

/// A text with doubled dollar signs is itself.
pub(super) fn variables(bytes: &[u8]) {
    let (text, lookup) = (text::decode(bytes), |name: &str| (name == "A").then_some("a"));
    let _ = dotenv::Reader::new(&lookup).read(&text, ".env");
    let _ = words::split(&text);
    let _ = template::substitute(&text, &lookup, &mut BTreeSet::new());
    assert_eq!(template::substitute(&text.replace('$', "$$"), &lookup, &mut BTreeSet::new()), Ok(text));
}

pub(super) fn yaml_samples() -> Vec<Vec<u8>> {
    let file = "x-a: &a {b: [1, \"\\u00e9\"], c: !reset ~}\nservices:\n  web:\n    <<: *a\n    command: >-\n      a\n      b\n---\n? a\n: |\n  'b'";
    vec![file.into(), "%YAML 1.1\n%TAG ! tag:a,\n---\n- !!str a # b\n- 'a''b'\n...\n".into()]
}

pub(super) fn document(bytes: &[u8]) {
    let _ = yaml::parse(&text::decode(bytes), &Rc::default());
}

pub(super) fn manifest_samples() -> Vec<Vec<u8>> {
    let file =
        ImageFile { path: "a/layer.tar".into(), size_bytes: 9, chunks: vec![7; 64].into(), ..Default::default() };
    vec![ImageManifest { files: vec![file; 2] }.encode_to_vec()]
}

pub(super) fn manifest(bytes: &[u8]) {
    let _ = ImageManifest::parse(bytes).map(|manifest| manifest.chunks());
    let _ = goat_proto::images::unpack(bytes);
}
