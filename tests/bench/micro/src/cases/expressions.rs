//! Evaluating conditions, mappings and JSON edits.

use expression::{COST_ON_HELPER, Edit, Facts, Name, Program, Scope, Value};

use crate::{fixtures::json_order, harness::Bench};

struct Request {
    body: Value,
    groups: Value,
}

impl Facts for Request {
    fn value(&self, name: &Name) -> Option<Value> {
        match name.as_str() {
            "request.method" => Some("GET".into()),
            "body" => Some(self.body.clone()),
            "caller.groups" => Some(self.groups.clone()),
            _ => None,
        }
    }
}

pub(super) fn run(bench: &Bench) {
    let scope = Scope::new().request().value("body").value("caller.groups");
    let groups = vec!["staff", "admin"].into();
    let small = json_order(16);
    let large = json_order(bench.size(1_600, 32));
    println!("small: {} bytes, large: {} bytes", small.len(), large.len());
    let facts = Request {
        body: Value::from_json(small.clone()).expect("valid"),
        groups,
    };
    let program = |text: &str| Program::compile(text, &scope).expect("valid");

    for text in [
        "request.method == 'GET'",
        "request.method == 'GET' && 'admin' in caller.groups",
        "body.items.exists(i, i.price > 100)",
    ] {
        let program = program(text);
        bench.measure(text, || {
            program.run_condition(&facts, COST_ON_HELPER).expect("runs")
        });
    }

    let text = "{'lines': body.items.map(i, {'id': i.id, 'title': i.name, 'price': i.price})}";
    let mapping = program(text);
    bench.measure(&format!("compile {text}"), || program(text));
    bench.measure("map 16 parsed objects", || {
        mapping.run(&facts, COST_ON_HELPER).expect("runs")
    });
    bench.measure("map 16 parsed objects, write", || {
        mapping.run_json(&facts, COST_ON_HELPER).expect("runs")
    });

    let mut edit = Edit::default();
    edit.remove("debug").expect("valid");
    edit.rename("customer.mail", "email").expect("valid");
    edit.set("source", program("'app-1'")).expect("valid");

    let mut prices = Edit::default();
    prices.remove("items[].price").expect("valid");
    for (size, json) in [("small", small), ("large", large)] {
        let parse = || Value::from_json(json.clone()).expect("valid");
        bench.measure(&format!("{size}: parse"), parse);
        bench.measure(&format!("{size}: parse, map each object, write"), || {
            let facts = Request {
                body: parse(),
                groups: Value::null(),
            };
            mapping.run_json(&facts, COST_ON_HELPER).expect("runs")
        });
        bench.measure(&format!("{size}: parse, edit three members, write"), || {
            edit.apply(&parse(), &facts, COST_ON_HELPER).expect("runs")
        });
        bench.measure(
            &format!("{size}: parse, remove items[].price, write"),
            || {
                prices
                    .apply(&parse(), &facts, COST_ON_HELPER)
                    .expect("runs")
            },
        );
    }
}
