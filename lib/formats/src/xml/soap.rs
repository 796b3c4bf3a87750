//! SOAP envelopes, in the versions 1.1 and 1.2.

use expression::Value;
use roxmltree::Node;

use super::{InvalidXml, Xml, read::parse, write::Writer};
use crate::TooLarge;

/// A version of SOAP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SoapVersion {
    /// <https://www.w3.org/TR/2000/NOTE-SOAP-20000508/>
    V1_1,
    /// <https://www.w3.org/TR/soap12-part1/>
    V1_2,
}

/// The content of an envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Envelope {
    /// The content of the body, as JSON.
    Body(Vec<u8>),
    /// The service reports an error.
    Fault(Fault),
}

/// An error that a SOAP service reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// True if the request is wrong. Otherwise, the service has failed.
    pub blames_client: bool,
    /// The code without its prefix, such as `Client`, or a service-specific code.
    pub code: String,
    /// The human-readable description.
    pub reason: String,
    /// The details as JSON, if there are any.
    pub detail: Option<Vec<u8>>,
}

impl SoapVersion {
    fn namespace(self) -> &'static str {
        match self {
            Self::V1_1 => "http://schemas.xmlsoap.org/soap/envelope/",
            Self::V1_2 => "http://www.w3.org/2003/05/soap-envelope",
        }
    }

    fn from_namespace(namespace: Option<&str>) -> Option<Self> {
        [Self::V1_1, Self::V1_2]
            .into_iter()
            .find(|version| Some(version.namespace()) == namespace)
    }

    /// Returns the `Content-Type` of a request. Version 1.2 has the action in it; version 1.1 needs
    /// a header `SOAPAction`, whose value is in quotes.
    pub fn content_type(self, action: &str) -> String {
        match self {
            Self::V1_1 => "text/xml; charset=utf-8".to_owned(),
            Self::V1_2 if action.is_empty() => "application/soap+xml; charset=utf-8".to_owned(),
            Self::V1_2 => format!("application/soap+xml; charset=utf-8; action=\"{action}\""),
        }
    }
}

impl Xml {
    /// Returns an envelope in UTF-8 whose body has this content.
    ///
    /// # Errors
    ///
    /// If the envelope would have more than `bytes_max` bytes.
    pub fn write_envelope(
        &self,
        version: SoapVersion,
        body: &Value,
        bytes_max: usize,
    ) -> Result<Vec<u8>, TooLarge> {
        // The envelope's prefix must differ from all configured prefixes.
        let mut prefix = "soap".to_owned();
        while self.has_prefix(&prefix) {
            prefix.push('-');
        }

        let mut writer = Writer::new(self, bytes_max);
        writer.start(|bytes| bytes.extend_from_slice(format!("{prefix}:Envelope").as_bytes()));
        writer.push(&format!(
            " xmlns:{prefix}=\"{}\"><{prefix}:Body>",
            version.namespace()
        ));
        writer.write_content(body)?;
        writer.push(&format!("</{prefix}:Body></{prefix}:Envelope>"));
        writer.finish()
    }

    /// Returns the content of an envelope of any version.
    ///
    /// # Errors
    ///
    /// If the document can't be read as [`read`](Self::read) does, or is no envelope.
    pub fn read_envelope(&self, xml: &[u8]) -> Result<Envelope, InvalidXml> {
        let document = parse(xml)?;
        let envelope = document.root_element();
        let name = envelope.tag_name();
        let version = match SoapVersion::from_namespace(name.namespace()) {
            Some(version) if name.name() == "Envelope" => version,
            _ => return Err(InvalidXml::new("it is no SOAP envelope")),
        };
        let Some(body) = find_soap_child(envelope, version, "Body") else {
            return Err(InvalidXml::new("the SOAP envelope has no body"));
        };

        match find_soap_child(body, version, "Fault") {
            Some(fault) => self.read_fault(fault, version).map(Envelope::Fault),
            None => self.convert(body).map(Envelope::Body),
        }
    }

    fn read_fault(&self, fault: Node<'_, '_>, version: SoapVersion) -> Result<Fault, InvalidXml> {
        let find = |name: &str| fault.children().find(|node| node.tag_name().name() == name);
        let (code, reason, detail) = match version {
            SoapVersion::V1_1 => (find("faultcode"), find("faultstring"), find("detail")),
            SoapVersion::V1_2 => (
                find("Code").and_then(|code| find_soap_child(code, version, "Value")),
                find("Reason").and_then(|reason| find_soap_child(reason, version, "Text")),
                find("Detail"),
            ),
        };

        let full_code = trimmed_text(code);
        let (prefix, local) = full_code.split_once(':').unwrap_or(("", full_code));
        let namespace = code.and_then(|code| code.lookup_namespace_uri(Some(prefix)));
        // Many services forget the prefix of a standard code.
        let is_standard = prefix.is_empty() || namespace == Some(version.namespace());
        // In version 1.1, a code can have several parts: `Client.Authentication`.
        let fault_class = local.split('.').next().unwrap_or_default();
        Ok(Fault {
            blames_client: is_standard && matches!(fault_class, "Client" | "Sender"),
            code: local.to_owned(),
            reason: trimmed_text(reason).to_owned(),
            detail: detail.map(|detail| self.convert(detail)).transpose()?,
        })
    }
}

/// Returns the text of an element without surrounding white space, or "" if it is missing.
fn trimmed_text<'x>(element: Option<Node<'x, 'x>>) -> &'x str {
    element
        .and_then(|element| element.text())
        .unwrap_or_default()
        .trim()
}

/// Returns the first child element of SOAP with this name.
fn find_soap_child<'x>(
    element: Node<'x, 'x>,
    version: SoapVersion,
    name: &str,
) -> Option<Node<'x, 'x>> {
    element
        .children()
        .find(|child| child.has_tag_name((version.namespace(), name)))
}
