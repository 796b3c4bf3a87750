//! Body formats. Expressions and edits see all of them as JSON.

use std::collections::BTreeMap;

use base::{accept, media_type};
use bytes::Bytes;
use expression::{Spelling, Value};
use formats::{Envelope, Form, SoapVersion, Xml};
use http::{HeaderMap, HeaderValue, header};
use policy::{
    Violations,
    message::{
        changed_body::ContentKind,
        decoding::{BodyEncoding, DecodeError},
    },
    support::ComputationBudget,
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::error::MappingError;

/// The format of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum Format {
    /// JSON (`application/json`).
    Json,
    /// XML (`application/xml`).
    Xml,
    /// A form (`application/x-www-form-urlencoded`).
    Form,
    /// A SOAP envelope. Only the policy `soap` has this format.
    #[serde(skip)]
    Soap,
}

/// How XML becomes JSON, and back. A path such as `order.item` names an element in the root
/// element.
#[derive(Deserialize, JsonSchema, Default)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub(super) struct XmlSpec {
    /// The name of the root element. By default, it does not change; if the body was not XML
    /// before, it is `root`.
    #[schemars(extend("x-text" = "plain"))]
    root: Option<String>,
    /// Elements that are lists, even if there is only one.
    #[schemars(extend("x-text" = "plain"))]
    lists: Vec<String>,
    /// Elements and attributes that are numbers.
    #[schemars(extend("x-text" = "plain"))]
    numbers: Vec<String>,
    /// Elements and attributes that are true or false.
    #[schemars(extend("x-text" = "plain"))]
    booleans: Vec<String>,
    /// Prefixes with their namespaces. Names of other namespaces lose their prefix.
    #[schemars(extend("x-text" = "plain"))]
    pub(super) namespaces: BTreeMap<String, String>,
}

/// How forms become JSON.
#[derive(Deserialize, JsonSchema, Default)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub(super) struct FormSpec {
    /// Fields that are lists, even if they occur only once.
    #[schemars(extend("x-text" = "plain"))]
    lists: Vec<String>,
    /// Fields that are numbers.
    #[schemars(extend("x-text" = "plain"))]
    numbers: Vec<String>,
    /// Fields that are true or false.
    #[schemars(extend("x-text" = "plain"))]
    booleans: Vec<String>,
}

/// Converts bodies to JSON, and from JSON.
#[derive(Debug)]
pub(super) struct Converter {
    xml: Xml,
    /// The configured name of the root element.
    root: Option<String>,
    form: Form,
    /// True if XML and forms are read, too.
    reads_xml_and_forms: bool,
    /// The output formats that clients can choose from.
    output_formats: Vec<Format>,
    /// Set if bodies are wrapped in or unwrapped from SOAP envelopes.
    soap: Option<SoapVersion>,
}

/// A parsed body.
#[derive(Debug)]
pub(super) struct ParsedBody {
    pub(super) value: Value,
    /// The name of the root element, if the body is XML.
    root: Option<String>,
}

impl Format {
    /// Returns the `Content-Type` of the format.
    pub(super) fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Json => "application/json",
            Self::Xml => "application/xml",
            Self::Form => "application/x-www-form-urlencoded",
            Self::Soap => "text/xml; charset=utf-8",
        })
    }

    /// Returns the rules by which targets compare names in this format.
    pub(super) fn spelling(self) -> Spelling {
        match self {
            Self::Json => Spelling::Json,
            Self::Xml | Self::Soap => Spelling::Xml,
            Self::Form => Spelling::Parameter,
        }
    }

    fn subtype(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Xml => "xml",
            Self::Form => "x-www-form-urlencoded",
            Self::Soap => "soap+xml",
        }
    }

    /// Returns the weight of this format in the `Accept` header of a request.
    fn weight(self, headers: &HeaderMap) -> u16 {
        let lines = headers.get_all(header::ACCEPT);
        let weight = accept::weight(lines.iter(), ("application", self.subtype()));
        if self == Self::Xml {
            weight.max(accept::weight(lines.iter(), ("text", "xml")))
        } else {
            weight
        }
    }

    /// Returns the memory that the conversion of this body to JSON needs, in bytes.
    fn conversion_memory(self, body: &[u8]) -> usize {
        match self {
            Self::Json => 0,
            Self::Xml | Self::Soap => Xml::memory(body),
            Self::Form => Form::memory(body),
        }
    }

    /// Returns the format that a `Content-Type` names. A body of unknown kind is assumed to be
    /// JSON.
    fn from_headers(headers: &HeaderMap) -> Option<Self> {
        if matches!(
            ContentKind::from_headers(headers),
            ContentKind::Json | ContentKind::Unknown
        ) {
            return Some(Self::Json);
        }
        let content_type = media_type::from_headers(headers)?;
        let content_type = media_type::lowercase_essence(content_type);
        match &*content_type {
            "application/xml" | "text/xml" => Some(Self::Xml),
            content_type if content_type.ends_with("+xml") => Some(Self::Xml),
            "application/x-www-form-urlencoded" => Some(Self::Form),
            _ => None,
        }
    }
}

impl XmlSpec {
    fn compile(&self, path: &str, violations: &mut Violations) -> Xml {
        // `Xml::new` is called only for its message about an empty name.
        if self.root.as_deref() == Some("")
            && let Err(problem) = Xml::new("")
        {
            violations.add(format!("{path}.root"), problem.message);
        }

        let mut xml = Xml::default();
        for (prefix, namespace) in &self.namespaces {
            if let Err(problem) = xml.namespace(prefix, namespace) {
                violations.add(format!("{path}.namespaces.{prefix}"), problem.message);
            }
        }

        violations.parse_each(&format!("{path}.lists"), &self.lists, |name| {
            xml.list(name).map_err(|problem| problem.message)
        });
        violations.parse_each(&format!("{path}.numbers"), &self.numbers, |name| {
            xml.number(name).map_err(|problem| problem.message)
        });
        violations.parse_each(&format!("{path}.booleans"), &self.booleans, |name| {
            xml.boolean(name).map_err(|problem| problem.message)
        });
        xml
    }
}

impl FormSpec {
    fn compile(&self, path: &str, violations: &mut Violations) -> Form {
        let mut form = Form::default();
        violations.parse_each(&format!("{path}.lists"), &self.lists, |name| {
            form.list(name).map_err(|problem| problem.message)
        });
        violations.parse_each(&format!("{path}.numbers"), &self.numbers, |name| {
            form.number(name).map_err(|problem| problem.message)
        });
        violations.parse_each(&format!("{path}.booleans"), &self.booleans, |name| {
            form.boolean(name).map_err(|problem| problem.message)
        });
        form
    }
}

impl Converter {
    pub(super) fn compile(
        xml: Option<XmlSpec>,
        form: Option<FormSpec>,
        output_formats: Vec<Format>,
        soap: Option<SoapVersion>,
        path: &str,
        violations: &mut Violations,
    ) -> Self {
        let reads_xml_and_forms = xml.is_some() || form.is_some() || !output_formats.is_empty();
        let xml = xml.unwrap_or_default();
        Self {
            xml: xml.compile(&format!("{path}.xml"), violations),
            root: xml.root,
            form: form
                .unwrap_or_default()
                .compile(&format!("{path}.form"), violations),
            reads_xml_and_forms,
            output_formats,
            soap,
        }
    }

    /// True if bodies may be converted to another format.
    pub(super) fn changes_format(&self) -> bool {
        !self.output_formats.is_empty()
    }

    /// True if the client chooses the format.
    pub(super) fn is_negotiated(&self) -> bool {
        self.output_formats.len() > 1
    }

    /// Returns the format of a body if it can be read.
    pub(super) fn readable_format(&self, headers: &HeaderMap) -> Option<Format> {
        let format = Format::from_headers(headers)?;
        if self.reads_envelopes() {
            return (format == Format::Xml).then_some(Format::Soap);
        }
        (format == Format::Json || self.reads_xml_and_forms).then_some(format)
    }

    /// True if all input bodies are SOAP envelopes. That holds for the responses of a `soap`
    /// policy, whereas its requests have envelopes as their output.
    pub(super) fn reads_envelopes(&self) -> bool {
        self.soap.is_some() && !self.output_formats.contains(&Format::Soap)
    }

    /// Negotiates the output format from these request headers. Returns `None` if it does not
    /// change.
    pub(super) fn choose(&self, headers: &HeaderMap) -> Option<Format> {
        // `max_by_key` returns the last maximum, so reverse: the first of equal formats must win.
        self.output_formats
            .iter()
            .copied()
            .rev()
            .max_by_key(|format| format.weight(headers))
    }

    /// Parses a body into a value.
    pub(super) fn read(
        &self,
        format: Format,
        encoding: &BodyEncoding,
        body: Bytes,
        bytes_max: usize,
        budget: Option<&ComputationBudget>,
    ) -> Result<ParsedBody, MappingError> {
        let decoded = match format {
            Format::Xml | Format::Soap => encoding.decode_xml(body, bytes_max),
            Format::Json | Format::Form => encoding.decode(body, bytes_max),
        };
        let decoded = decoded.map_err(|error| match error {
            DecodeError::TooLarge => MappingError::TooLarge(bytes_max),
            DecodeError::Invalid => MappingError::Encoding,
        })?;

        let conversion_permit = match budget {
            Some(budget) => Some(budget.reserve_for_stage(format.conversion_memory(&decoded))?),
            None => None,
        };
        let (root, json) = match format {
            Format::Json => (None, decoded),
            Format::Xml => {
                let root = self.xml.read_named(&decoded).map_err(MappingError::Xml)?;
                (Some(root.name), root.json.into())
            }
            Format::Soap => {
                let envelope = self.xml.read_envelope(&decoded);
                match envelope.map_err(MappingError::Xml)? {
                    Envelope::Body(json) => (None, json.into()),
                    Envelope::Fault(fault) => return Err(MappingError::SoapFault(Box::new(fault))),
                }
            }
            Format::Form => (None, self.form.read(&decoded).into()),
        };
        drop(conversion_permit);

        // The text counts twice, because an edit copies the document.
        if let Some(budget) = budget {
            budget.reserve(2 * json.len() + Value::json_memory(&json))?;
        }
        Ok(ParsedBody {
            value: Value::from_json(json).map_err(MappingError::Json)?,
            root,
        })
    }

    /// Serialises the transformed JSON in another format. `original` is the parsed input body.
    pub(super) fn write(
        &self,
        format: Format,
        json: Vec<u8>,
        original: Option<&ParsedBody>,
        bytes_max: usize,
        budget: Option<&ComputationBudget>,
    ) -> Result<Vec<u8>, MappingError> {
        if format == Format::Json {
            return Ok(json);
        }
        if let Some(budget) = budget {
            budget.reserve(Value::json_memory(&json) + 2 * json.len())?;
        }

        let value = Value::from_json(json).map_err(MappingError::Json)?;
        if format == Format::Form {
            return self
                .form
                .write(&value, bytes_max)
                .map_err(MappingError::Form);
        }
        if format == Format::Soap
            && let Some(version) = self.soap
        {
            let written = self.xml.write_envelope(version, &value, bytes_max);
            return written.map_err(|_| MappingError::LargeResult);
        }

        let root = self.root.as_deref().or_else(|| original?.root.as_deref());
        let written = match root {
            Some(root) => self.xml.write_named(root, &value, bytes_max),
            None => self.xml.write(&value, bytes_max),
        };
        written.map_err(|_| MappingError::LargeResult)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn converter(to: &[Format]) -> Converter {
        Converter::compile(
            None,
            None,
            to.to_vec(),
            None,
            "p",
            &mut Violations::default(),
        )
    }

    fn headers(name: header::HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, base::header_value::from_text(value).unwrap())])
    }

    #[test]
    fn clients_get_the_format_that_they_want() {
        let converter = converter(&[Format::Json, Format::Xml]);
        for (accept, format) in [
            ("application/xml", Format::Xml),
            ("text/xml", Format::Xml),
            ("application/json;q=0.5, application/xml;q=0.6", Format::Xml),
            ("application/xml;q=0.1, */*", Format::Json),
            ("application/*, application/json;q=0", Format::Xml),
            ("text/html", Format::Json),
            ("*/*", Format::Json),
            ("", Format::Json),
        ] {
            assert_eq!(
                converter.choose(&headers(header::ACCEPT, accept)),
                Some(format),
                "{accept}"
            );
        }
        assert_eq!(converter.choose(&HeaderMap::new()), Some(Format::Json));
    }

    #[test]
    fn xml_and_forms_are_read_only_if_the_config_names_a_format() {
        let all = converter(&[Format::Json]);
        let json = converter(&[]);
        for (kind, format) in [
            ("application/json", Some(Format::Json)),
            ("text/XML; charset=utf-8", Some(Format::Xml)),
            ("text/xml; a=é", Some(Format::Xml)),
            ("application/atom+xml", Some(Format::Xml)),
            ("application/x-www-form-urlencoded", Some(Format::Form)),
            ("text/html", None),
        ] {
            let headers = headers(header::CONTENT_TYPE, kind);
            assert_eq!(all.readable_format(&headers), format, "{kind}");
            assert_eq!(
                json.readable_format(&headers),
                format.filter(|format| *format == Format::Json),
                "{kind}"
            );
        }
    }

    #[test]
    fn violations_name_their_fields() {
        let xml = json!({
            "root": "",
            "lists": ["a..b"],
            "numbers": ["a"],
            "booleans": ["a"],
            "namespaces": {"a": ""},
        });
        let form = json!({"lists": [""], "numbers": ["a."]});
        let xml = serde_json::from_value(xml).unwrap();
        let form = serde_json::from_value(form).unwrap();
        let mut violations = Violations::default();
        Converter::compile(
            Some(xml),
            Some(form),
            Vec::new(),
            None,
            "p",
            &mut violations,
        );

        let paths: Vec<String> = violations
            .into_vec()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        assert_eq!(
            paths,
            [
                "p.xml.root",
                "p.xml.namespaces.a",
                "p.xml.lists[0]",
                "p.xml.booleans[0]",
                "p.form.lists[0]",
                "p.form.numbers[0]"
            ]
        );
    }
}
