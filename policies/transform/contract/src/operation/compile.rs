//! Compiles the operations of an OpenAPI document.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use base::media_type;
use serde_json::{Map, Value};

use super::{
    Response, Responses, Rules,
    variants::{self, SUFFIX_STARTS},
};
use crate::{
    Options,
    body::{Body, MediaType},
    bundle::{Bundle, Direction},
    document::{Document, bases},
    flaws::Flaws,
    memory::{MemoryBudget, OBJECT_BYTES},
    parameter::{Location, Parameter, Style},
    shape::Shape,
    table::{SEGMENTS_MAX, Table, variables},
    validators::{Validators, describe},
};

const METHODS: [&str; 8] = [
    "get", "put", "post", "delete", "options", "head", "patch", "trace",
];
/// Headers that OpenAPI describes elsewhere, and not as parameters.
const RESERVED_HEADERS: [&str; 3] = ["accept", "content-type", "authorization"];

/// The compiled operations of a document.
#[derive(Debug)]
pub(crate) struct Compiled {
    /// The operations below each base path. A base comes after the bases that it begins with.
    pub(crate) tables: BTreeMap<String, Table>,
    pub(crate) operations: Vec<Arc<Rules>>,
    /// The problem of each operation or path that is left out.
    pub(crate) unsupported: Vec<String>,
}

/// An operation whose schemas are not compiled yet.
#[derive(Default)]
struct Draft {
    /// The method and the path, or only the path for all its methods.
    name: String,
    parameters: Vec<Parameter>,
    body: Option<Body>,
    statuses: HashMap<String, Response>,
    problem: Option<String>,
}

/// Compiles all operations. Fails only for a problem of the whole document.
pub(crate) fn compile(document: &Document, options: &Options) -> Result<Compiled, String> {
    let mut requests = Compiler::new(document, Direction::Request);
    let mut responses = options
        .has_responses
        .then(|| Compiler::new(document, Direction::Response));
    let mut tables = BTreeMap::<String, Table>::new();
    let mut drafts = Vec::<Draft>::new();
    let fixed_base = options
        .base
        .as_ref()
        .map(|base| BTreeSet::from([base.trim_end_matches('/').to_owned()]));
    let root_bases = bases(&document.root).unwrap_or_else(|| BTreeSet::from([String::new()]));
    let items = document.root.get("paths").and_then(Value::as_object);
    let mut items: Vec<_> = items
        .into_iter()
        .flatten()
        .filter(|(path, _)| path.starts_with('/'))
        .collect();

    // Vendors describe a path twice by adding a suffix. The path without one comes last, and wins.
    items.sort_by_key(|(path, _)| !path.contains(SUFFIX_STARTS));
    for (path, item) in items {
        let flawed_path = |problem| Draft {
            name: path.clone(),
            problem,
            ..Draft::default()
        };
        if path.split('/').count() > SEGMENTS_MAX {
            drafts.push(flawed_path(Some(
                "the path has too many segments".to_owned(),
            )));
            continue;
        }

        let template = path.split(SUFFIX_STARTS).next().unwrap_or_default();
        let Some(item) = requests.follow(path, item) else {
            // The methods are unknown. No request may pass as an operation with a less specific
            // path.
            for base in fixed_base.as_ref().unwrap_or(&root_bases) {
                if !requests
                    .bundle
                    .memory
                    .spend(METHODS.len() * (OBJECT_BYTES + path.len()) + base.len())
                {
                    break;
                }
                let table = tables.entry(base.clone()).or_default();
                for method in METHODS {
                    table.add(&method.to_uppercase(), template, None, drafts.len());
                }
            }
            drafts.push(flawed_path(requests.problem.take()));
            continue;
        };
        for method in METHODS {
            let Some(operation) = item.get(method) else {
                continue;
            };
            let method = method.to_uppercase();
            let name = format!("{method} {path}");
            let (parameters, multi_segment) =
                requests.parameters(&name, template, [item, operation]);
            let body = operation
                .get("requestBody")
                .and_then(|body| requests.body(&name, body));
            let statuses = responses
                .as_mut()
                .map(|own| own.responses(&name, operation))
                .unwrap_or_default();

            // OpenAPI 3.0.3, "Operation Object": the innermost `servers` replace the others.
            let own_bases = requests.bases(operation).or_else(|| requests.bases(item));
            for base in fixed_base
                .as_ref()
                .or(own_bases.as_ref())
                .unwrap_or(&root_bases)
            {
                if !requests
                    .bundle
                    .memory
                    .spend(OBJECT_BYTES + name.len() + base.len())
                {
                    break;
                }
                tables.entry(base.clone()).or_default().add(
                    &method,
                    template,
                    multi_segment,
                    drafts.len(),
                );
            }

            let response_problem = responses.as_mut().and_then(|own| own.problem.take());
            let problem = requests.problem.take().or(response_problem);
            drafts.push(Draft {
                name,
                parameters,
                body,
                statuses,
                problem,
            });
        }
    }

    let bodies = drafts
        .iter()
        .filter_map(|draft| Some((&*draft.name, None, draft.body.as_ref()?)));
    variants::merge(&mut requests.schemas, bodies);
    if let Some(responses) = &mut responses {
        variants::merge(
            &mut responses.schemas,
            drafts.iter().flat_map(Draft::response_bodies),
        );
    }

    let requests = requests.finish()?;
    let responses = responses.map(Compiler::finish).transpose()?;
    let unsupported = drafts
        .iter_mut()
        .filter_map(|draft| draft.find_problem(&requests, responses.as_ref()));
    let unsupported = unsupported.collect();
    let memory = MemoryBudget::default();
    let operations = drafts
        .into_iter()
        .map(|draft| draft.finish(&requests, responses.as_ref(), &memory));
    let operations = operations.map(Arc::new).collect();
    memory.check()?;
    Ok(Compiled {
        tables,
        operations,
        unsupported,
    })
}

impl Draft {
    /// Returns the bodies of the responses, each with the operation's name and its status.
    fn response_bodies(&self) -> impl Iterator<Item = (&str, Option<&str>, &Body)> {
        let statuses = self.statuses.iter();
        statuses.filter_map(|(status, own)| {
            Some((&*self.name, Some(status.as_str()), own.body.as_ref()?))
        })
    }

    /// Records the first problem of the operation, also in its schemas. Returns the problem with
    /// the name of the operation.
    fn find_problem(
        &mut self,
        requests: &Schemas<'_>,
        responses: Option<&Schemas<'_>>,
    ) -> Option<String> {
        let in_request = || requests.problem(&self.parameters, self.body.as_ref());
        // All cluster nodes must report the same problem, so it must not depend on hash order.
        let in_responses = || {
            self.statuses
                .values()
                .filter_map(|own| responses?.problem(&own.headers, own.body.as_ref()))
                .min()
        };
        let problem = self
            .problem
            .take()
            .or_else(in_request)
            .or_else(in_responses)?;
        let name = &self.name;
        self.problem = Some(if problem.starts_with(name) {
            problem
        } else {
            format!("{name}: {problem}")
        });
        self.problem.clone()
    }

    fn finish(
        self,
        requests: &Schemas<'_>,
        responses: Option<&Schemas<'_>>,
        memory: &MemoryBudget,
    ) -> Rules {
        let Self {
            mut parameters,
            mut body,
            mut statuses,
            problem,
            ..
        } = self;
        requests.complete(&mut parameters, body.as_mut(), memory);

        let responses = responses.map(|schemas| {
            for response in statuses.values_mut() {
                schemas.complete(&mut response.headers, response.body.as_mut(), memory);
            }
            Responses {
                statuses,
                validators: schemas.validators.clone(),
            }
        });
        Rules {
            parameters,
            body,
            requests: requests.validators.clone(),
            responses,
            is_left_out: problem.is_some(),
        }
    }
}

/// Collects the schemas of all operations for one direction.
struct Compiler<'d> {
    document: &'d Document,
    bundle: Bundle<'d>,
    /// The schemas by their names, such as `POST /orders body application/json`.
    schemas: Map<String, Value>,
    /// The first problem of the current path item or operation.
    problem: Option<String>,
}

/// The compiled schemas of one direction.
struct Schemas<'d> {
    bundle: Bundle<'d>,
    /// The bundled schemas, which supply the value types of parameters and form fields.
    whole: Value,
    validators: Arc<Validators>,
    flaws: Flaws,
}

impl Schemas<'_> {
    /// Returns the problem of the first schema of a message that can't be compiled.
    fn problem(&self, parameters: &[Parameter], body: Option<&Body>) -> Option<String> {
        let bodies = body
            .into_iter()
            .flat_map(|body| &body.types)
            .filter_map(|own| own.schema.as_ref());
        let mut names = parameters
            .iter()
            .map(|parameter| &parameter.schema)
            .chain(bodies);
        names
            .find_map(|name| self.flaws.get(name))
            .map(|flaw| describe(&self.bundle, flaw))
    }

    /// Adds the value types to the parameters and form fields of a message.
    fn complete(
        &self,
        parameters: &mut [Parameter],
        body: Option<&mut Body>,
        memory: &MemoryBudget,
    ) {
        let shape = |name: &str| {
            let shape = memory
                .spend(0)
                .then(|| Shape::new(&self.whole["properties"][name], &self.whole));
            shape
                .filter(|shape| memory.spend(shape.bytes()))
                .unwrap_or_default()
        };
        for parameter in parameters {
            parameter.shape = shape(&parameter.schema);
        }
        for own in body.into_iter().flat_map(|body| &mut body.types) {
            if let Some(schema) = own
                .schema
                .as_ref()
                .filter(|_| own.range.ends_with("form-urlencoded"))
            {
                own.shape = shape(schema);
            }
        }
    }
}

impl<'d> Compiler<'d> {
    fn new(document: &'d Document, direction: Direction) -> Self {
        let bundle = Bundle::new(document, direction);
        Self {
            document,
            bundle,
            schemas: Map::new(),
            problem: None,
        }
    }

    /// Compiles all collected schemas.
    fn finish(self) -> Result<Schemas<'d>, String> {
        let Self {
            mut bundle,
            schemas,
            ..
        } = self;
        let mut whole = bundle.finish(schemas);
        bundle.memory.check()?;
        let (validators, flaws) = Validators::for_bundle(&bundle, &mut whole)?;
        Ok(Schemas {
            bundle,
            whole,
            validators: Arc::new(validators),
            flaws,
        })
    }

    /// Returns the object itself, or its `$ref` target. On error, records it and returns `None`.
    fn follow(&mut self, name: &str, value: &'d Value) -> Option<&'d Value> {
        // Charges for compiling the object again, or for recording its error.
        let reference = value["$ref"].as_str().unwrap_or_default();
        self.bundle
            .memory
            .spend(OBJECT_BYTES + name.len() + reference.len())
            .then_some(())?;
        let found = self.document.follow(value);
        if let Err(problem) = &found {
            self.problem
                .get_or_insert_with(|| format!("{name}: {problem}"));
        }
        found.ok()
    }

    /// Returns the base paths of a path item or an operation, if it has `servers` of its own.
    fn bases(&self, owner: &Value) -> Option<BTreeSet<String>> {
        // References can repeat the same long list for each path.
        let count = owner.get("servers")?.as_array()?.len();
        self.bundle
            .memory
            .spend(count * OBJECT_BYTES)
            .then(|| bases(owner))?
    }

    /// Returns an operation's parameters. They override the same parameters of the path item. Also
    /// returns the name of the path parameter that has GitHub's `x-multi-segment`.
    fn parameters(
        &mut self,
        name: &str,
        path: &str,
        owners: [&'d Value; 2],
    ) -> (Vec<Parameter>, Option<&'d str>) {
        let mut parameters = Vec::<Parameter>::new();
        let mut multi_segment = None;
        for owner in owners {
            for parameter in owner
                .get("parameters")
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
            {
                let Some(parameter) = self.follow(name, parameter) else {
                    break;
                };
                let text = |name: &str| {
                    parameter
                        .get(name)
                        .and_then(Value::as_str)
                        .unwrap_or_default()
                };
                let own = text("name");

                // The parameter is also compared with all earlier ones.
                self.bundle
                    .memory
                    .spend(3 * own.len() + text("in").len() + parameters.len());
                let location = match text("in") {
                    "path" => {
                        // No request can have a parameter that the path lacks, so there is nothing
                        // to check.
                        let Some(number) = variables(path).position(|variable| variable == own)
                        else {
                            continue;
                        };
                        if parameter["x-multi-segment"] == true {
                            multi_segment = Some(own);
                        }
                        Location::Path(number)
                    }
                    "query" => Location::Query,
                    "cookie" => Location::Cookie,
                    "header"
                        if RESERVED_HEADERS
                            .iter()
                            .any(|other| own.eq_ignore_ascii_case(other)) =>
                    {
                        continue;
                    }
                    "header" => Location::Header,
                    other => {
                        self.problem.get_or_insert_with(|| {
                            format!("{name}: `in` of a parameter is `{other}`")
                        });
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

    fn parameter(
        &mut self,
        owner: &str,
        name: &str,
        location: Location,
        parameter: &'d Value,
    ) -> Parameter {
        let text = |name: &str| parameter.get(name).and_then(Value::as_str);
        let content = parameter
            .get("content")
            .and_then(Value::as_object)
            .and_then(|content| content.values().next());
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
        let found = content
            .unwrap_or(parameter)
            .get("schema")
            .map(|schema| self.bundle.convert(schema));
        self.schemas
            .insert(schema.clone(), found.unwrap_or(Value::Bool(true)));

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
        for (range, content) in body
            .get("content")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
        {
            self.bundle
                .memory
                .spend(OBJECT_BYTES + 2 * name.len() + 3 * range.len())
                .then_some(())?;

            let schema = content.get("schema").map(|schema| {
                let name = format!("{name} body {range}");
                let schema = self.bundle.convert(schema);
                self.schemas.insert(name.clone(), schema);
                name
            });
            let range = media_type::lowercase_essence(range);
            types.push(MediaType {
                range,
                schema,
                shape: Shape::default(),
            });
        }

        let is_required = body
            .get("required")
            .and_then(Value::as_bool)
            .unwrap_or_default();
        (!types.is_empty()).then_some(Body {
            types,
            is_required,
            is_always_json: false,
        })
    }

    fn responses(&mut self, name: &str, operation: &'d Value) -> HashMap<String, Response> {
        let mut statuses = HashMap::new();
        for (status, response) in operation
            .get("responses")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
        {
            let name = format!("{name} {status}");
            let Some(response) = self.follow(&name, response) else {
                break;
            };

            let mut headers = Vec::new();
            for (header, rules) in response
                .get("headers")
                .and_then(Value::as_object)
                .into_iter()
                .flatten()
            {
                let Some(rules) = self.follow(&name, rules) else {
                    break;
                };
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
