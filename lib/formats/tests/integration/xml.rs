//! Converts documents by the rules of `Xml`.
//!
//! The cases are our own. We have also run the 2,585 cases of the W3C (`xmlconf`): all documents
//! with a DTD are refused. Of the others, only malformed XML declarations, some misuses of
//! namespaces, and characters that XML 1.1 forbids are accepted.

use expression::Value;
use formats::{RootElement, TooLarge, Xml};

const XSI: &str = "xmlns:xsi='http://www.w3.org/2001/XMLSchema-instance'";

fn plain() -> Xml {
    Xml::new("root").unwrap()
}

#[track_caller]
fn read(xml: &Xml, document: &str) -> String {
    let json = xml
        .read(document.as_bytes())
        .unwrap_or_else(|error| panic!("{document}: {error}"));
    assert!(Value::from_json(json.clone()).is_ok(), "{document}");
    String::from_utf8(json).unwrap()
}

#[track_caller]
fn write(xml: &Xml, json: &str) -> String {
    let document = xml
        .write(&Value::from_json(json.to_owned()).unwrap(), 10_000)
        .unwrap();
    assert!(xml.read(&document).is_ok(), "{json}");
    let document = String::from_utf8(document).unwrap();
    document
        .strip_prefix("<?xml version=\"1.0\" encoding=\"UTF-8\"?>")
        .unwrap()
        .to_owned()
}

#[test]
fn the_content_of_the_root_element_is_the_value() {
    for (document, json) in [
        ("<a>text</a>", r#""text""#),
        ("<a/>", r#""""#),
        ("<a></a>", r#""""#),
        ("<a> x </a>", r#"" x ""#),
        ("<a><b>1</b><c/></a>", r#"{"b":"1","c":""}"#),
        (
            "<a>\n  <b>1</b>\n  <c>2</c>\n  <b>3</b>\n</a>",
            r#"{"b":["1","3"],"c":"2"}"#,
        ),
        ("<a id='7' n=\"x\"/>", r#"{"@id":"7","@n":"x"}"#),
        ("<a id='7'>text</a>", r##"{"@id":"7","#text":"text"}"##),
        (
            "<a>one <b>two</b> three</a>",
            r##"{"#text":"one  three","b":"two"}"##,
        ),
        (
            "<a>x<!-- no -->y<![CDATA[<&>]]>z&amp;&#233;</a>",
            r#""xy<&>z&é""#,
        ),
        (
            "<?xml version='1.0'?><!-- x --><a>\"\\\n</a><?p i?>",
            r#""\"\\\n""#,
        ),
        ("<first_x0020_name>1</first_x0020_name>", r#""1""#),
        (
            "<a><first_x0020_name>1</first_x0020_name></a>",
            r#"{"first name":"1"}"#,
        ),
    ] {
        assert_eq!(read(&plain(), document), json, "{document}");
    }
}

#[test]
fn the_config_names_lists_numbers_and_booleans() {
    let mut xml = plain();
    xml.list("item").unwrap();
    xml.number("item.count").unwrap();
    xml.number("price").unwrap();
    xml.boolean("item.@new").unwrap();

    let document = "<a><item new='true'><count> 02 </count></item><count>1</count>\
                    <price currency='1'>19.90</price></a>";
    assert_eq!(
        read(&xml, document),
        r##"{"item":[{"@new":true,"count":2}],"count":"1","price":{"@currency":"1","#text":19.90}}"##
    );
    assert_eq!(
        read(&xml, "<a><item/><item/><price>free</price></a>"),
        r#"{"item":["",""],"price":"free"}"#
    );
}

#[test]
fn nil_is_null_and_other_attributes_of_xsi_are_left_out() {
    let document = format!(
        "<a {XSI} xsi:schemaLocation='a b'><b xsi:nil='true'/><c xsi:nil='1' id='2'/>\
         <d xsi:type='xs:int'>1</d><e xsi:nil='false'/></a>"
    );
    assert_eq!(
        read(&plain(), &document),
        r#"{"b":null,"c":null,"d":"1","e":""}"#
    );
    assert_eq!(
        read(&plain(), &format!("<a {XSI} xsi:nil='true'/>")),
        "null"
    );

    let mut xml = plain();
    xml.namespace("xsi", "http://www.w3.org/2001/XMLSchema-instance")
        .unwrap();
    assert_eq!(
        read(&xml, &format!("<a {XSI} xsi:type='t'/>")),
        r#"{"@xsi:type":"t"}"#
    );
    assert_eq!(
        write(&plain(), r#"{"a": null}"#),
        r#"<root xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"><a xsi:nil="true"/></root>"#
    );
}

#[test]
fn prefixes_are_those_of_the_config() {
    let document = "<o:a xmlns:o='urn:o' xmlns='urn:d' o:id='1' xml:lang='de'><o:b/><c/><x:d \
                    xmlns:x='urn:x'/></o:a>";
    assert_eq!(
        read(&plain(), document),
        r#"{"@id":"1","@xml:lang":"de","b":"","c":"","d":""}"#
    );

    let mut xml = Xml::new("n:a").unwrap();
    xml.namespace("n", "urn:o").unwrap();
    xml.namespace("", "urn:d").unwrap();
    assert_eq!(
        read(&xml, document),
        r#"{"@n:id":"1","@xml:lang":"de","n:b":"","c":"","d":""}"#
    );
    assert_eq!(
        write(&xml, r#"{"@n:id": 1, "n:b": "", "c": 2, "x:d": 3}"#),
        r#"<n:a xmlns:n="urn:o" xmlns="urn:d" n:id="1"><n:b/><c>2</c><x_x003A_d>3</x_x003A_d></n:a>"#
    );
}

#[test]
fn values_become_elements_in_their_order() {
    for (json, document) in [
        (
            r#""a < b & \"c\" ]]>""#,
            "<root>a &lt; b &amp; \"c\" ]]&gt;</root>",
        ),
        ("19.90", "<root>19.90</root>"),
        (
            r#"{"b": 1, "a": true, "e": {}}"#,
            "<root><b>1</b><a>true</a><e/></root>",
        ),
        (
            r#"{"l": [1, [2, 3], []], "e": []}"#,
            "<root><l>1</l><l><item>2</item><item>3</item></l><l/></root>",
        ),
        (
            r#"[{"id": 1}, 2]"#,
            "<root><item><id>1</id></item><item>2</item></root>",
        ),
        (
            r##"{"#text": "t", "@id": "a\"\n\t<"}"##,
            "<root id=\"a&quot;&#10;&#9;&lt;\">t</root>",
        ),
        (
            r#"{"@a": 1, "b": 2, "@a": 3}"#,
            "<root a=\"3\"><b>2</b></root>",
        ),
        (
            r#"{"@a": [1], "@": 2, "@xmlns": 3}"#,
            "<root><_x0040_a>1</_x0040_a><_x0040_>2</_x0040_><_x0040_xmlns>3</_x0040_xmlns></root>",
        ),
        (
            "\"a\\u0000b\\r\\n\\uffff\"",
            "<root>a\u{fffd}b&#13;\n\u{fffd}</root>",
        ),
        (
            r#"{"first name": 1, "": 2}"#,
            "<root><first_x0020_name>1</first_x0020_name><_>2</_></root>",
        ),
    ] {
        assert_eq!(write(&plain(), json), document, "{json}");
    }
}

#[test]
fn a_changed_document_can_keep_its_root_element() {
    let mut xml = plain();
    xml.namespace("o", "urn:o").unwrap();
    let RootElement { name: root, json } = xml
        .read_named(b"<x:order xmlns:x='urn:o' id='7'/>")
        .unwrap();
    assert_eq!((&*root, &*json), ("o:order", &br#"{"@id":"7"}"#[..]));
    let document = xml
        .write_named(&root, &Value::from_json(json).unwrap(), 1_000)
        .unwrap();
    assert!(document.ends_with(br#"<o:order xmlns:o="urn:o" id="7"/>"#));
}

#[test]
fn documents_that_can_not_be_read_say_why() {
    for (document, message) in [
        (
            "<!DOCTYPE a><a/>",
            "it has a DTD (<!DOCTYPE …>), which is not allowed",
        ),
        (
            "<a>\n<b></a>",
            "the end tag doesn't match the start tag at line 2, column 4",
        ),
        ("<a>", "it is incomplete"),
        ("", "it has no element"),
        ("text", "the syntax is wrong at line 1, column 1"),
        (
            "<a>&secret;</a>",
            "an entity is unknown at line 1, column 4",
        ),
        ("<n:a/>", "a prefix is not declared at line 1, column 2"),
        (
            "<a b='1' b='2'/>",
            "an attribute occurs twice at line 1, column 10",
        ),
        (
            "<a>\u{1}</a>",
            "a character is not allowed at line 1, column 4",
        ),
    ] {
        assert_eq!(
            plain().read(document.as_bytes()).unwrap_err().to_string(),
            message,
            "{document}"
        );
    }
    assert_eq!(
        plain().read(b"<a>\xff</a>").unwrap_err().to_string(),
        "it is not UTF-8"
    );
}

#[test]
fn hostile_documents_are_refused_before_they_take_time() {
    let message = |document: String| plain().read(document.as_bytes()).unwrap_err().message;
    let nested = |levels: usize| format!("{}{}", "<a>".repeat(levels), "</a>".repeat(levels));
    assert_eq!(read(&plain(), &nested(128)).matches('{').count(), 127);
    assert_eq!(message(nested(129)), "it has too many levels of elements");

    // Lists add levels to the JSON.
    let twins = (0..100).fold("x".to_owned(), |inner, _| format!("<a>{inner}</a><a/>"));
    assert_eq!(
        message(format!("<r>{twins}</r>")),
        "it has too many levels of elements"
    );
    assert_eq!(
        message("<a>".repeat(300_000)),
        "it has too many levels of elements"
    );
    assert_eq!(
        message(format!("<r>{}</r>", "<a/>".repeat(300_000))),
        "it has too many elements"
    );

    let attributes: String = (0..60_000).map(|number| format!(" a{number}=''")).collect();
    assert_eq!(
        message(format!("<a{attributes}/>")),
        "an element has too many attributes"
    );

    let declarations = |name: char| {
        (0..250)
            .map(|number| format!(" xmlns:{name}{number}='u'"))
            .collect::<String>()
    };
    let children = "<a xmlns=''/>".repeat(60_000);
    assert_eq!(
        message(format!("<a{}>{children}</a>", declarations('a'))),
        "it has too many namespaces"
    );

    let outer = format!(
        "<a{}><a{}><a{}/></a></a>",
        declarations('a'),
        declarations('b'),
        declarations('c')
    );
    assert_eq!(message(outer), "it has too many namespaces");
    let laughs = "<!DOCTYPE a [<!ENTITY a 'aaaaaaaaaa'><!ENTITY b '&a;&a;&a;&a;'>]><a>&b;&b;</a>";
    assert!(message(laughs.to_owned()).contains("DTD"));
}

#[test]
fn a_long_name_can_not_be_repeated_without_limit() {
    let json = format!(
        "{{\"{}\": [{}1]}}",
        "n".repeat(100_000),
        "1,".repeat(100_000)
    );
    assert_eq!(
        plain().write(&Value::from_json(json).unwrap(), 1_000_000),
        Err(TooLarge)
    );
    assert_eq!(
        plain().write(&Value::from_json("1").unwrap(), 10),
        Err(TooLarge)
    );
}

#[test]
fn a_written_element_has_at_most_256_attributes() {
    let write = |count: usize| {
        let value =
            Value::object((0..count).map(|number| (format!("@a{number}"), Value::from("x"))));
        plain().write(&value, 10_000).map(drop)
    };
    assert_eq!((write(256), write(257)), (Ok(()), Err(TooLarge)));
}
