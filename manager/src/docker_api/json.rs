//! Reads JSON as Docker does: the names of fields in any case, and `null` for a missing value. Unlike Docker, it reports
//! unknown fields. Errors name the field.

use std::cell::RefCell;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Value};
use tonic::Status;

const MAX_UNKNOWN_FIELDS: usize = 20;
/// A value in memory is up to a hundred times as large as its text.
const MAX_VALUES: usize = 20_000;

/// Returns the value, and the paths of unknown fields that are not empty.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Vec<String>), Status> {
    let separators = bytes.iter().filter(|byte| b",[{".contains(byte)).count();
    if separators > MAX_VALUES {
        return Err(Status::out_of_range(format!("the body has {separators} values, over the limit of {MAX_VALUES}")));
    }
    let value =
        serde_json::from_slice(bytes).map_err(|error| Status::invalid_argument(format!("invalid JSON: {error}")))?;
    from_value(value)
}

pub(super) fn from_value<T: DeserializeOwned>(value: Value) -> Result<(T, Vec<String>), Status> {
    let findings = RefCell::default();
    let parsed = T::deserialize(Field { value, path: String::new(), findings: &findings });
    let Findings { last_path, unknown } = findings.into_inner();
    let field = if last_path.is_empty() { "body" } else { &last_path };
    let parsed = parsed.map_err(|error| Status::invalid_argument(format!("{field}: {:.300}", error.to_string())))?;
    Ok((parsed, unknown))
}

#[derive(Default)]
struct Findings {
    last_path: String,
    unknown: Vec<String>,
}

struct Field<'a> {
    value: Value,
    path: String,
    findings: &'a RefCell<Findings>,
}

fn child_path(parent: &str, key: &str) -> String {
    format!("{parent}{}{key:.40}", if parent.is_empty() { "" } else { "." })
}

/// Whether the value is one that Go's clients send for a field that is not set.
pub(super) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
        value => value.is_null() || *value == false || *value == 0 || *value == "",
    }
}

impl<'de> IntoDeserializer<'de, Error> for Field<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Field<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Self { value, path, findings } = self;
        findings.borrow_mut().last_path.clone_from(&path);
        match value {
            Value::Array(items) => visitor.visit_seq(SeqDeserializer::new(children(items, &path, findings))),
            Value::Object(fields) => visitor.visit_map(MapDeserializer::new(entries(fields, &path, findings))),
            value => value.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.findings.borrow_mut().last_path = self.path;
        self.value.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let fields = known_fields(self.value, known, &self.path, self.findings)?;
        visitor.visit_map(MapDeserializer::new(entries(fields, &self.path, self.findings)))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

type Object = serde_json::Map<String, Value>;

fn children<'a>(items: Vec<Value>, path: &str, findings: &'a RefCell<Findings>) -> std::vec::IntoIter<Field<'a>> {
    let field = |(at, value)| Field { value, path: format!("{path}[{at}]"), findings };
    items.into_iter().enumerate().map(field).collect::<Vec<_>>().into_iter()
}

fn entries<'a>(fields: Object, path: &str, findings: &'a RefCell<Findings>) -> std::vec::IntoIter<(String, Field<'a>)> {
    let entry = |(key, value): (String, _)| (key.clone(), Field { value, path: child_path(path, &key), findings });
    fields.into_iter().map(entry).collect::<Vec<_>>().into_iter()
}

/// Returns the known fields of an object under their exact names, and records the others.
fn known_fields(value: Value, known: &[&str], path: &str, findings: &RefCell<Findings>) -> Result<Object, Error> {
    let (mut findings, mut renamed) = (findings.borrow_mut(), Object::new());
    path.clone_into(&mut findings.last_path);
    let Value::Object(fields) = value else { return Err(serde::de::Error::custom("expected an object")) };
    for (key, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
        match known.iter().find(|name| name.eq_ignore_ascii_case(&key)) {
            Some(name) => drop(renamed.insert((*name).to_owned(), value)),
            None if is_zero(&value) || findings.unknown.len() >= MAX_UNKNOWN_FIELDS => {}
            None => findings.unknown.push(child_path(path, &key)),
        }
    }
    Ok(renamed)
}

#[cfg(test)]
mod tests {
    use bollard_stubs::models::ServiceSpec;

    use super::*;

    #[test]
    fn fields_have_any_case_and_unknown_ones_are_reported() {
        let text =
            br#"{"name":"web","Labels":{"a":"1","A":"2"},"Mode":{"global":{},"Other":1,"Empty":0},"Networks":null}"#;
        let (spec, unknown) = parse::<ServiceSpec>(text).expect("a spec");
        assert_eq!((spec.name.as_deref(), spec.labels.map(|labels| labels.len())), (Some("web"), Some(2)));
        assert!(spec.mode.is_some_and(|mode| mode.global.is_some()));
        assert_eq!(unknown, ["Mode.Other"]);
    }

    #[test]
    fn an_error_names_the_field() {
        let error =
            parse::<ServiceSpec>(br#"{"EndpointSpec":{"Ports":[{},{"TargetPort":"80"}]}}"#).expect_err("a text");
        assert_eq!(error.message(), r#"EndpointSpec.Ports[1].TargetPort: invalid type: string "80", expected i64"#);
    }
}
