//! SOAP envelopes and faults.

use expression::Value;
use formats::{Envelope, Fault, SoapVersion, Xml};

const V1_1: &str = "http://schemas.xmlsoap.org/soap/envelope/";
const V1_2: &str = "http://www.w3.org/2003/05/soap-envelope";

fn xml() -> Xml {
    let mut xml = Xml::new("root").unwrap();
    xml.namespace("n", "urn:numbers").unwrap();
    xml
}

fn fault(document: &str) -> Fault {
    match xml().read_envelope(document.as_bytes()).unwrap() {
        Envelope::Fault(fault) => fault,
        Envelope::Body(json) => panic!("{}", String::from_utf8_lossy(&json)),
    }
}

#[test]
fn a_request_gets_an_envelope() {
    let body = Value::from_json(r#"{"n:ToWords": {"n:number": 7}}"#).unwrap();
    for (version, namespace) in [(SoapVersion::V1_1, V1_1), (SoapVersion::V1_2, V1_2)] {
        let envelope = xml().write_envelope(version, &body, 1_000).unwrap();
        let expected = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?><soap:Envelope xmlns:n=\"urn:numbers\" \
             xmlns:soap=\"{namespace}\"><soap:Body><n:ToWords><n:number>7</n:number></n:ToWords></soap:Body></soap:Envelope>"
        );
        assert_eq!(String::from_utf8(envelope.clone()).unwrap(), expected);
        let read = xml().read_envelope(&envelope).unwrap();
        assert_eq!(
            read,
            Envelope::Body(br#"{"n:ToWords":{"n:number":"7"}}"#.to_vec())
        );
    }
    assert!(xml().write_envelope(SoapVersion::V1_1, &body, 100).is_err());
    assert_eq!(
        SoapVersion::V1_1.content_type("urn:a"),
        "text/xml; charset=utf-8"
    );
    assert!(
        SoapVersion::V1_2
            .content_type("urn:a")
            .ends_with("; action=\"urn:a\"")
    );
}

#[test]
fn another_prefix_is_used_if_the_config_has_soap() {
    let mut xml = xml();
    xml.namespace("soap", "urn:other").unwrap();
    let envelope = xml.write_envelope(
        SoapVersion::V1_1,
        &Value::from_json("{\"soap:a\":1}").unwrap(),
        1_000,
    );
    let read = xml.read_envelope(&envelope.unwrap()).unwrap();
    assert_eq!(read, Envelope::Body(br#"{"soap:a":"1"}"#.to_vec()));
}

#[test]
fn faults_say_who_is_to_blame() {
    let v1_1 = |code: &str| {
        fault(&format!(
            "<e:Envelope xmlns:e='{V1_1}' \
             xmlns:x='urn:x'><e:Header/><e:Body><e:Fault><faultcode>{code}</faultcode><faultstring>No such number</faultstring><detail><n:id xmlns:n='urn:numbers'>7</n:id></detail></e:Fault></e:Body></e:Envelope>"
        ))
    };
    assert_eq!(
        v1_1("e:Client.Number"),
        Fault {
            blames_client: true,
            code: "Client.Number".into(),
            reason: "No such number".into(),
            detail: Some(br#"{"n:id":"7"}"#.to_vec()),
        }
    );

    for (code, blames_client) in [
        ("Client", true),
        ("e:Server", false),
        ("x:Client", false),
        ("e:MustUnderstand", false),
        ("", false),
    ] {
        assert_eq!(v1_1(code).blames_client, blames_client, "{code}");
    }

    let v1_2 = |code: &str| {
        fault(&format!(
            "<e:Envelope \
             xmlns:e='{V1_2}'><e:Body><e:Fault><e:Code><e:Value>{code}</e:Value><e:Subcode><e:Value>e:Sender</e:Value></e:Subcode></e:Code><e:Reason><e:Text xml:lang='en'>Wrong</e:Text></e:Reason></e:Fault></e:Body></e:Envelope>"
        ))
    };
    let sender = v1_2("e:Sender");
    assert_eq!(
        (sender.blames_client, &*sender.reason, sender.detail),
        (true, "Wrong", None)
    );
    assert!(!v1_2("e:Receiver").blames_client);
}

#[test]
fn other_documents_are_no_envelopes() {
    for document in [
        "<a/>",
        "<Envelope/>",
        &format!("<Envelope xmlns='{V1_1}'/>"),
        "<",
    ] {
        assert!(
            xml().read_envelope(document.as_bytes()).is_err(),
            "{document}"
        );
    }
}
