//! Converting XML and forms to JSON, and values to XML.

use expression::Value;
use formats::{Form, Xml};

use crate::harness::Bench;

/// Returns an XML order with `items` items of about 60 bytes each.
fn order(items: usize) -> String {
    let item = |id: usize| {
        format!(
            "\n  <item id=\"{}\"><name>pen</name><price>19.90</price></item>",
            100 + id
        )
    };
    let items: String = (0..items).map(item).collect();
    format!(
        "<?xml version=\"1.0\"?>\n<order xmlns=\"urn:orders\">{items}\n  <note>a &lt; b</note>\n\
         </order>"
    )
}

pub(super) fn run(bench: &Bench) {
    let mut xml = Xml::new("order").expect("valid");
    xml.list("item").expect("valid");
    xml.number("item.price").expect("valid");
    for items in [15, bench.size(1_500, 30)] {
        let document = order(items);
        let json = xml.read(document.as_bytes()).expect("valid");
        let value = Value::from_json(json.clone()).expect("valid");
        println!("XML: {} bytes, JSON: {} bytes", document.len(), json.len());
        bench.measure("XML to JSON", || xml.read(document.as_bytes()));
        bench.measure("XML to a value", || {
            Value::from_json(xml.read(document.as_bytes()).expect("valid"))
        });
        bench.measure("value to XML", || xml.write(&value, 1_000_000));
    }

    let form = "name=pen&price=19.90&tag=blue&tag=new&note=a+%3C+b";
    bench.measure("form of 50 bytes to JSON", || {
        Form::default().read(form.as_bytes())
    });
}
