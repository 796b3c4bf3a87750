//! Converts XML to JSON, and back.

mod charset;
mod invalid;
mod limits;
mod name;
mod read;
mod soap;
mod write;

use expression::Diagnostic;

pub use charset::declared_encoding;
pub use invalid::{InvalidXml, TextPosition};
pub use read::RootElement;
pub use soap::{Envelope, Fault, SoapVersion};

use crate::shape::{Scalar, Shape};

/// The namespace of `xsi:nil`, which marks null.
const XSI: &str = "http://www.w3.org/2001/XMLSchema-instance";
/// The namespace of `xml:lang`. Its prefix needs no declaration.
const XML: &str = "http://www.w3.org/XML/1998/namespace";
/// The namespace of namespace declarations, which documents can't use otherwise.
const XMLNS: &str = "http://www.w3.org/2000/xmlns/";

/// The maximum nesting depth of elements.
const LEVELS_MAX: usize = expression::JSON_LEVELS_MAX;

/// The rules by which XML becomes JSON, and JSON becomes XML.
///
/// The value of a document is the content of its root element:
///
/// | XML | JSON |
/// |---|---|
/// | `<a>text</a>` | `"text"` |
/// | `<a/>` | `""` |
/// | `<a xsi:nil="true"/>` | `null` |
/// | `<a id="7"><b>x</b><b>y</b></a>` | `{"@id": "7", "b": ["x", "y"]}` |
/// | `<a id="7">text</a>` | `{"@id": "7", "#text": "text"}` |
///
/// Characters that names of elements can't have become `_xHHHH_`, as in SQL/XML (ISO 9075-14): the
/// member `first name` becomes `<first_x0020_name>`.
#[derive(Debug, Clone)]
pub struct Xml {
    root: Box<str>,
    /// Each prefix and each URI occurs once.
    namespaces: Vec<Namespace>,
    shape: Shape,
}

/// A namespace with its configured prefix.
#[derive(Debug, Clone)]
struct Namespace {
    prefix: Box<str>,
    uri: Box<str>,
}

impl Default for Xml {
    /// Returns rules for documents whose root element is `root`.
    fn default() -> Self {
        Self {
            root: "root".into(),
            namespaces: Vec::new(),
            shape: Shape::default(),
        }
    }
}

impl Xml {
    /// Returns rules that name the root element of written documents.
    ///
    /// # Errors
    ///
    /// If the name is empty.
    pub fn new(root: &str) -> Result<Self, Diagnostic> {
        if root.is_empty() {
            return Err(Diagnostic {
                column: 1,
                message: "the root element needs a name".to_owned(),
            });
        }
        Ok(Self {
            root: root.into(),
            ..Self::default()
        })
    }

    /// Defines the prefix of a namespace, whatever prefix a document uses. Names have no prefix if
    /// their namespace has none here, or the empty one.
    ///
    /// # Errors
    ///
    /// If the prefix is malformed or reserved, or the namespace has another prefix already.
    pub fn namespace(&mut self, prefix: &str, namespace: &str) -> Result<(), Diagnostic> {
        let error = |message: String| Err(Diagnostic { column: 1, message });
        if namespace.is_empty() {
            return error("the namespace is empty".to_owned());
        }
        if namespace == XML || namespace == XMLNS || matches!(prefix, "xml" | "xmlns") {
            return error("XML defines the prefixes xml and xmlns itself".to_owned());
        }
        if prefix == "xsi" && namespace != XSI {
            return error(format!("the prefix xsi belongs to the namespace {XSI}"));
        }
        if !prefix.is_empty() && !name::is_valid(prefix) {
            return error("the prefix may only have letters, digits, `-`, `_` and `.`".to_owned());
        }

        let conflict = self
            .namespaces
            .iter()
            .find(|defined| *defined.prefix == *prefix || *defined.uri == *namespace);
        if let Some(Namespace { prefix, .. }) = conflict {
            return error(format!(
                "the prefix `{prefix}` is defined already, or has the same namespace"
            ));
        }

        self.namespaces.push(Namespace {
            prefix: prefix.into(),
            uri: namespace.into(),
        });
        Ok(())
    }

    /// Names elements that are lists, even if there is only one. In the path `order.item`, `item`
    /// is an element within `order`, which is within the root element.
    ///
    /// # Errors
    ///
    /// If the path is malformed.
    pub fn list(&mut self, path: &str) -> Result<(), Diagnostic> {
        self.shape.at_path_mut(path)?.is_list = true;
        Ok(())
    }

    /// Names elements or attributes that are numbers, such as `item.count` or `item.@count`. A text
    /// that is not a number stays a text.
    ///
    /// # Errors
    ///
    /// If the path is malformed, or the value is a boolean already.
    pub fn number(&mut self, path: &str) -> Result<(), Diagnostic> {
        self.shape.set_scalar(path, Scalar::Number)
    }

    /// Names elements or attributes that are booleans: `true` or `1`, and `false` or `0`.
    ///
    /// # Errors
    ///
    /// If the path is malformed, or the value is a number already.
    pub fn boolean(&mut self, path: &str) -> Result<(), Diagnostic> {
        self.shape.set_scalar(path, Scalar::Boolean)
    }

    /// Returns the configured prefix of a namespace, or an empty string if there is none.
    fn prefix(&self, namespace: &str) -> &str {
        if namespace == XML {
            return "xml";
        }
        self.namespaces
            .iter()
            .find(|defined| *defined.uri == *namespace)
            .map_or("", |defined| &defined.prefix)
    }

    fn has_prefix(&self, prefix: &str) -> bool {
        prefix == "xml"
            || self
                .namespaces
                .iter()
                .any(|defined| *defined.prefix == *prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_has_one_namespace() {
        let mut xml = Xml::new("a").unwrap();
        xml.namespace("n", "urn:n").unwrap();
        xml.namespace("", "urn:default").unwrap();
        xml.namespace("xsi", XSI).unwrap();
        for (prefix, namespace) in [
            ("n", "urn:other"),
            ("m", "urn:n"),
            ("xml", "urn:a"),
            ("xmlns", "urn:a"),
            ("a", XML),
            ("a:b", "urn:a"),
            ("1", "urn:a"),
            ("a", ""),
        ] {
            assert!(
                xml.namespace(prefix, namespace).is_err(),
                "{prefix} {namespace}"
            );
        }
        assert!(Xml::new("a").unwrap().namespace("xsi", "urn:a").is_err());
        assert!(Xml::new("").is_err());
    }
}
