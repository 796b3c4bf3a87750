//! Compiles the operations of an OpenAPI document.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use base::media_type;
use serde_json::{Map, Value};

use super::{Response, Responses, Rules};
use crate::{
    Options,
    body::{Body, MediaType},
    bundle::{Bundle, Direction},
    document::{Document, bases},
    memory::{MemoryBudget, OBJECT_BYTES},
    parameter::{Location, Parameter, Style},
    shape::Shape,
    table::{SEGMENTS_MAX, Table, variables},
    validators::Validators,
};

const METHODS: [&str; 8] = ["get", "put", "post", "delete", "options", "head", "patch", "trace"];
/// These characters end the template in a key of `paths`, such as `/files/{id}#lock`.
const SUFFIX_STARTS: [char; 2] = ['#', '?'];
/// Headers that OpenAPI describes elsewhere, and not as parameters.
const RESERVED_HEADERS: [&str; 3] = ["accept", "content-type", "authorization"];

/// The tables of the operations' indexes by base path, and the rules of the operations.
type Compiled = (BTreeMap<String, Table>, Vec<Arc<Rules>>);

/// Compiles all operations. The errors have their locations in the document.
pub(crate) fn compile(document: &Document, options: &Options) -> Result<Compiled, Vec<String>> {
    let has_responses = options.has_responses;
    let mut requests = Compiler::new(document, Direction::Request);
    let mut responses = Compiler::new(document, Direction::Response);
    let (mut tables, mut drafts) = (BTreeMap::<String, Table>::new(), Vec::new());
    let fixed_base =
        options.base.as_ref().map(|base| BTreeSet::from([base.trim_end_matches('/').to_owned()]));
    let root_bases = bases(&document.root).unwrap_or_else(|| BTreeSet::from([String::new()]));
    let items = document.root.get("paths").and_then(Value::as_object);
    let mut items: Vec<_> = items.into_iter().flatten().filter(|(path, _)| path.starts_with('/')).collect();
    // Vendors describe a path twice by adding a suffix. The path without one comes last, and wins.
    items.sort_by_key(|(path, _)| !path.contains(SUFFIX_STARTS));
    for (path, item) in items {
        if path.split('/').count() > SEGMENTS_MAX {
            requests.problems.push(format!("{path}: the path has too many segments"));
            continue;
        }
        let Some(item) = requests.follow(path, item) else { continue };
        let template = path.split(SUFFIX_STARTS).next().unwrap_or_default();
        for method in METHODS {
            let Some(operation) = item.get(method) else { continue };
            let method = method.to_uppercase();
            let name = format!("{method} {path}");
            let (parameters, multi_segment) = requests.parameters(&name, template, [item, operation]);
            let body = operation.get("requestBody").and_then(|body| requests.body(&name, body));
            let answers = has_responses.then(|| responses.responses(&name, operation));
            // OpenAPI 3.0.3, "Operation Object": the innermost `servers` replace the others.
            let own_bases = requests.bases(operation).or_else(|| requests.bases(item));
            for base in fixed_base.as_ref().or(own_bases.as_ref()).unwrap_or(&root_bases) {
                if !requests.bundle.memory.spend(OBJECT_BYTES + name.len() + base.len()) {
                    break;
                }
                tables.entry(base.clone()).or_default().add(&method, template, multi_segment, drafts.len());
            }
            drafts.push((parameters, body, answers));
        }
    }
    let (request_rules, request_shapes) = requests.finish();
    let response_rules = if has_responses { Some(responses.finish()) } else { None };
    let problems = [requests.problems, responses.problems].concat();
    let (Some(request_rules), true) = (request_rules, problems.is_empty()) else { return Err(problems) };
    let memory = MemoryBudget::default();
    let rules = drafts.into_iter().map(|(mut parameters, mut body, answers)| {
        request_shapes.complete(&mut parameters, body.as_mut(), &memory);
        let responses =
            answers.zip(response_rules.as_ref()).and_then(|(mut statuses, (validators, shapes))| {
                for response in statuses.values_mut() {
                    shapes.complete(&mut response.headers, response.body.as_mut(), &memory);
                }
                Some(Responses { statuses, validators: validators.clone()? })
            });
        Arc::new(Rules { parameters, body, requests: request_rules.clone(), responses })
    });
    let rules = rules.collect();
    memory.check().map_err(|problem| vec![problem])?;
    Ok((tables, rules))
}

/// Collects the schemas of all operations for one direction.
struct Compiler<'d> {
    document: &'d Document,
    bundle: Bundle<'d>,
    /// The schemas by their names, such as `POST /orders body application/json`.
    schemas: Map<String, Value>,
    problems: Vec<String>,
}

/// The bundled schemas, which supply the value types of parameters and form fields.
struct Shapes(Value);

impl Shapes {
    fn complete(&self, parameters: &mut [Parameter], body: Option<&mut Body>, memory: &MemoryBudget) {
        let shape = |name: &str| {
            let shape = memory.spend(0).then(|| Shape::new(&self.0["properties"][name], &self.0));
            shape.filter(|shape| memory.spend(shape.bytes())).unwrap_or_default()
        };
        for parameter in parameters {
            parameter.shape = shape(&parameter.schema);
        }
        for own in body.into_iter().flat_map(|body| &mut body.types) {
            if let Some(schema) = own.schema.as_ref().filter(|_| own.range.ends_with("form-urlencoded")) {
                own.shape = shape(schema);
            }
        }
    }
}

impl<'d> Compiler<'d> {
    fn new(document: &'d Document, direction: Direction) -> Self {
        let bundle = Bundle::new(document, direction);
        Self { document, bundle, schemas: Map::new(), problems: Vec::new() }
    }

    /// Compiles all collected schemas.
    fn finish(&mut self) -> (Option<Arc<Validators>>, Shapes) {
        let mut whole = self.bundle.finish(std::mem::take(&mut self.schemas));
        self.problems.append(&mut self.bundle.problems);
        let compiled =
            self.bundle.memory.check().and_then(|()| Validators::for_bundle(&self.bundle, &mut whole));
        let validators = compiled.map(Arc::new).map_err(|problem| self.problems.push(problem)).ok();
        (validators, Shapes(whole))
    }

    /// Returns the object itself, or its `$ref` target. On error, records it and returns `None`.
    fn follow(&mut self, name: &str, value: &'d Value) -> Option<&'d Value> {
        // Charges for compiling the object again, or for recording its error.
        let reference = value["$ref"].as_str().unwrap_or_default();
        self.bundle.memory.spend(OBJECT_BYTES + name.len() + reference.len()).then_some(())?;
        self.document.follow(value).map_err(|problem| self.problems.push(format!("{name}: {problem}"))).ok()
    }

    /// Returns the base paths of a path item or an operation, if it has `servers` of its own.
    fn bases(&self, owner: &Value) -> Option<BTreeSet<String>> {
        // References can repeat the same long list for each path.
        let count = owner.get("servers")?.as_array()?.len();
        self.bundle.memory.spend(count * OBJECT_BYTES).then(|| bases(owner))?
    }

    /// Returns an operation's parameters. They override the same parameters of the path item. Also
    /// returns the name of the path parameter that has GitHub's `x-multi-segment`.
    fn parameters(
        &mut self,
        name: &str,
        path: &str,
        owners: [&'d Value; 2],
    ) -> (Vec<Parameter>, Option<&'d str>) {
        let (mut parameters, mut multi_segment) = (Vec::<Parameter>::new(), None);
        for owner in owners {
            for parameter in owner.get("parameters").and_then(Value::as_array).into_iter().flatten() {
                let Some(parameter) = self.follow(name, parameter) else { break };
                let text = |name: &str| parameter.get(name).and_then(Value::as_str).unwrap_or_default();
                let own = text("name");
                // The parameter is also compared with all earlier ones.
                self.bundle.memory.spend(3 * own.len() + text("in").len() + parameters.len());
                let location = match text("in") {
                    "path" => {
                        // No request can have a parameter that the path lacks, so there is nothing to check.
                        let Some(number) = variables(path).position(|variable| variable == own) else {
                            continue;
                        };
                        if parameter["x-multi-segment"] == true {
                            multi_segment = Some(own);
                        }
                        Location::Path(number)
                    }
                    "query" => Location::Query,
                    "cookie" => Location::Cookie,
                    "header" if RESERVED_HEADERS.iter().any(|other| own.eq_ignore_ascii_case(other)) => {
                        continue;
                    }
                    "header" => Location::Header,
                    other => {
                        self.problems.push(format!("{name}: `in` of a parameter is `{other}`"));
                        continue;
                    }
                };
                let parameter = self.parameter(name, own, location, parameter);
                parameters.retain(|other| other.place != parameter.place);
                parameters.push(parameter);
            }
        }
        (parameters, multi_segment)
    }

    fn parameter(&mut self, owner: &str, name: &str, location: Location, parameter: &'d Value) -> Parameter {
        let text = |name: &str| parameter.get(name).and_then(Value::as_str);
        let content =
            parameter.get("content").and_then(Value::as_object).and_then(|content| content.values().next());
        let (style, is_exploded) = match (text("style"), location) {
            _ if content.is_some() => (Style::Json, false),
            (Some("spaceDelimited"), _) => (Style::Separated(' '), false),
            (Some("pipeDelimited"), _) => (Style::Separated('|'), false),
            (Some("deepObject"), _) => (Style::DeepObject, true),
            (Some("label"), _) => (Style::Label, false),
            (Some("matrix"), _) => (Style::Matrix, false),
            (_, Location::Query | Location::Cookie) => (Style::Separated(','), true),
            (_, Location::Path(_) | Location::Header) => (Style::Separated(','), false),
        };
        let (name, part) = match location {
            Location::Path(_) => (name.to_owned(), "path"),
            Location::Query => (name.to_owned(), "query"),
            Location::Header => (name.to_ascii_lowercase(), "headers"),
            Location::Cookie => (name.to_owned(), "cookies"),
        };
        let place = format!("{part}.{name}");
        let schema = format!("{owner} {place}");
        let found = content.unwrap_or(parameter).get("schema").map(|schema| self.bundle.convert(schema));
        self.schemas.insert(schema.clone(), found.unwrap_or(Value::Bool(true)));
        let is_true = |name: &str| parameter.get(name).and_then(Value::as_bool);
        Parameter {
            name,
            location,
            place,
            schema,
            shape: Shape::default(),
            is_required: is_true("required").unwrap_or_default(),
            style,
            is_exploded: is_true("explode").unwrap_or(is_exploded),
        }
    }

    fn body(&mut self, name: &str, body: &'d Value) -> Option<Body> {
        let body = self.follow(name, body)?;
        let mut types = Vec::new();
        for (range, content) in body.get("content").and_then(Value::as_object).into_iter().flatten() {
            self.bundle.memory.spend(OBJECT_BYTES + 2 * name.len() + 3 * range.len()).then_some(())?;
            let schema = content.get("schema").map(|schema| {
                let name = format!("{name} body {range}");
                let schema = self.bundle.convert(schema);
                self.schemas.insert(name.clone(), schema);
                name
            });
            let range = media_type::lowercase_essence(range);
            types.push(MediaType { range, schema, shape: Shape::default() });
        }
        let is_required = body.get("required").and_then(Value::as_bool).unwrap_or_default();
        (!types.is_empty()).then_some(Body { types, is_required, is_always_json: false })
    }

    fn responses(&mut self, name: &str, operation: &'d Value) -> HashMap<String, Response> {
        let mut statuses = HashMap::new();
        for (status, response) in operation.get("responses").and_then(Value::as_object).into_iter().flatten()
        {
            let name = format!("{name} {status}");
            let Some(response) = self.follow(&name, response) else { break };
            let mut headers = Vec::new();
            for (header, rules) in response.get("headers").and_then(Value::as_object).into_iter().flatten() {
                let Some(rules) = self.follow(&name, rules) else { break };
                self.bundle.memory.spend(3 * header.len());
                if !header.eq_ignore_ascii_case("content-type") {
                    headers.push(self.parameter(&name, header, Location::Header, rules));
                }
            }
            let body = self.body(&name, response);
            let status = status.to_ascii_uppercase().replace("DEFAULT", "default");
            statuses.insert(status, Response { headers, body });
        }
        statuses
    }
}
