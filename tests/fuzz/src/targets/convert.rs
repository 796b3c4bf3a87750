//! Round trips between JSON and XML, SOAP envelopes or forms.

use expression::Value;
use formats::{Envelope, Form, RootElement, SoapVersion, Xml};

const BYTES_MAX: usize = 1 << 20;

pub(super) fn fuzz(data: &[u8]) {
    let mut xml = Xml::default();
    xml.list("a.b").expect("the path is valid");
    xml.number("a.@c").expect("the path is valid");
    xml.boolean("a.@d").expect("the path is valid");
    xml.namespace("n", "urn:n").expect("the namespace is new");

    let _ = formats::declared_encoding(data);
    let _ = Xml::memory(data);
    let _ = Form::memory(data);
    if let Ok(RootElement { name: root, json }) = xml.read_named(data) {
        let value = Value::from_json(json).expect("a document becomes JSON");
        if let Ok(written) = xml.write_named(&root, &value, BYTES_MAX) {
            let again = xml.read(&written).expect("a written document can be read");
            // Whitespace next to elements is dropped, so the documents can differ.
            assert!(
                Value::from_json(again).is_ok(),
                "a written document becomes JSON"
            );
        }
    }

    if let Ok(Envelope::Body(json)) = xml.read_envelope(data) {
        assert!(Value::from_json(json).is_ok(), "an envelope becomes JSON");
    }
    let form = Form::default();
    let fields = Value::from_json(form.read(data)).expect("a form becomes JSON");
    let written = form
        .write(&fields, BYTES_MAX)
        .expect("fields become a form");
    assert_eq!(
        form.read(&written),
        fields.to_json(),
        "a form stays the same"
    );

    if let Ok(value) = Value::from_json(data.to_vec()) {
        if let Ok(written) = xml.write(&value, BYTES_MAX) {
            // Arrays add levels of XML nesting, so deeply nested values may become unreadable.
            let is_readable = xml
                .read(&written)
                .is_ok_and(|json| Value::from_json(json).is_ok());
            assert!(
                is_readable
                    || value
                        .to_json()
                        .iter()
                        .filter(|byte| b"[{".contains(byte))
                        .count()
                        > 60,
                "JSON becomes XML"
            );
        }
        let _ = xml.write_envelope(SoapVersion::V1_1, &value, BYTES_MAX);
    }
}
