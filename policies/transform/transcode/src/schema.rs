//! Compiles `.proto` files into a table of paths.

use std::{collections::HashMap, sync::Arc};

use prost_reflect::{DescriptorPool, MethodDescriptor};
use protox::{
    Compiler, Error,
    file::{ChainFileResolver, File, FileResolver, GoogleFileResolver},
};

use crate::{
    binding::{Address, Binding, Rule},
    call::Call,
    editions::LANGUAGE_FEATURE_FILES,
    error::CompileError,
    source,
    table::Table,
    template::Template,
    types::Types,
};

/// The maximum number of reported problems.
const PROBLEMS_MAX: usize = 20;
/// The maximum number of paths of all methods. Adding a path compares it with similar ones.
const BINDINGS_MAX: usize = 5_000;
/// Stands in for the binding index of an unsupported rule. Its path matches no method.
const UNSUPPORTED_INDEX: usize = usize::MAX;

/// Files that most services import, with their names.
macro_rules! shipped {
    ($($name:literal),* $(,)?) => { [$(($name, include_str!(concat!("../protos/", $name)))),*] };
}
const SHIPPED: [(&str, &str); 11] = shipped![
    "google/api/annotations.proto",
    "google/api/client.proto",
    "google/api/field_behavior.proto",
    "google/api/field_info.proto",
    "google/api/http.proto",
    "google/api/httpbody.proto",
    "google/api/launch_stage.proto",
    "google/api/resource.proto",
    "google/rpc/code.proto",
    "google/rpc/error_details.proto",
    "google/rpc/status.proto",
];

/// Both spellings of the name of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldName<'s> {
    /// The name in the `.proto` file, such as `page_size`.
    pub proto: &'s str,
    /// The name in JSON, such as `pageSize`.
    pub json: &'s str,
}

/// gRPC services with their paths.
#[derive(Debug)]
pub struct Schema {
    pub(crate) types: Arc<Types>,
    table: Table,
    bindings: Vec<Arc<Binding>>,
    unsupported: Vec<String>,
}

/// The result of [`Schema::find`].
#[derive(Debug)]
pub enum Match<'s> {
    /// A gRPC method is offered at the path.
    Call(Call),
    /// The path exists, but only with these other HTTP methods.
    OtherMethods(Vec<&'s str>),
    /// The schema lacks the path.
    None,
}

/// Finds imported files: first the files of the user, then the shipped ones.
struct Sources(HashMap<String, File>);

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        if let Some(file) = self.0.get(name) {
            return Ok(file.clone());
        }
        if LANGUAGE_FEATURE_FILES.contains(&name) {
            return File::from_source(name, "");
        }
        let (_, source) = SHIPPED
            .iter()
            .find(|(shipped_name, _)| *shipped_name == name)
            .ok_or_else(|| Error::file_not_found(name))?;
        File::from_source(name, source)
    }
}

impl Schema {
    /// Compiles `.proto` files with their names, as `import` writes them.
    ///
    /// # Errors
    ///
    /// Up to 20 problems, each with its file. The problem of a single method is no error: see
    /// [`unsupported`](Self::unsupported).
    pub fn compile(sources: &[(&str, &str)]) -> Result<Self, CompileError> {
        let schema = Self::compile_pool(sources).and_then(|pool| Self::from_pool(&pool));
        schema.map_err(|problems| CompileError {
            problems: problems.into_iter().take(PROBLEMS_MAX).collect(),
        })
    }

    fn compile_pool(sources: &[(&str, &str)]) -> Result<DescriptorPool, Vec<String>> {
        let files = source::parse(sources)?;
        let mut names: Vec<String> = files.keys().cloned().collect();
        names.sort();
        // Errors of any service can have these types.
        names.push("google/rpc/status.proto".to_owned());
        names.push("google/rpc/error_details.proto".to_owned());

        let mut resolver = ChainFileResolver::new();
        resolver.add(Sources(files));
        resolver.add(GoogleFileResolver::new());
        let mut compiler = Compiler::with_file_resolver(resolver);
        compiler.include_imports(true);

        let mut problems = Vec::new();
        for name in &names {
            if let Err(error) = compiler.open_file(name) {
                // Only the `Debug` format has the file, line and column.
                problems.push(format!("{error:?}"));
            }
            if problems.len() == PROBLEMS_MAX {
                break;
            }
        }
        if !problems.is_empty() {
            return Err(problems);
        }

        // Re-decodes the pool, because it otherwise lacks the `google.api.http` options.
        DescriptorPool::decode(&*compiler.encode_file_descriptor_set())
            .map_err(|error| vec![format!("{error:?}")])
    }

    fn from_pool(pool: &DescriptorPool) -> Result<Self, Vec<String>> {
        let mut schema = Self {
            types: Arc::new(Types::new(pool)),
            table: Table::default(),
            bindings: Vec::new(),
            unsupported: Vec::new(),
        };

        let mut unsupported_rules = Vec::new();
        let methods = pool
            .services()
            .flat_map(|service| service.methods().collect::<Vec<_>>());
        for method in methods {
            for rule in Rule::for_method(&method) {
                if schema.bindings.len() + schema.unsupported.len() == BINDINGS_MAX {
                    return Err(vec![format!(
                        "the methods may have at most {BINDINGS_MAX} paths"
                    )]);
                }
                if let Err(problem) = schema.add_rule(&rule, &method) {
                    let name = method.full_name();
                    schema.unsupported.push(format!("{name}: {problem}"));
                    unsupported_rules.push(rule);
                }
            }
        }

        // The requests for these paths must not reach a method with a less specific path.
        for rule in unsupported_rules {
            if let Ok(template) = Template::parse(&rule.http_path) {
                // If the path is taken, its method keeps it.
                let _ = schema
                    .table
                    .add(&rule.http_method, &template, UNSUPPORTED_INDEX);
            }
        }

        if schema.bindings.is_empty() && schema.unsupported.is_empty() {
            return Err(vec!["the files have no service".to_owned()]);
        }
        Ok(schema)
    }

    /// Offers a method at the path of a rule, or returns the problem of the rule.
    fn add_rule(&mut self, rule: &Rule, method: &MethodDescriptor) -> Result<(), String> {
        let binding = rule.compile(method, &self.types)?;
        let index = self.bindings.len();
        let added = self
            .table
            .add(&binding.http_method, &binding.template, index);
        if let Err(conflict) = added {
            let name = self.bindings[conflict].grpc_method.full_name();
            return Err(format!("has the same path as {name}"));
        }

        self.bindings.push(Arc::new(binding));
        Ok(())
    }

    /// Returns the problem of each path that was left out, with the name of its method.
    pub fn unsupported(&self) -> &[String] {
        &self.unsupported
    }

    /// Returns where the gRPC methods are offered as JSON. A method can have several addresses.
    pub fn addresses(&self) -> impl Iterator<Item = Address<'_>> {
        self.bindings.iter().map(|binding| Address {
            grpc_path: &binding.grpc_path,
            method: &binding.http_method,
            paths: binding.template.paths(),
        })
    }

    /// Returns both names of each field: in the `.proto` file, and in JSON.
    pub fn field_names(&self) -> impl Iterator<Item = FieldName<'_>> {
        let fields = self
            .types
            .messages
            .iter()
            .flat_map(|message| &message.fields);
        fields.map(|field| FieldName {
            proto: &field.name,
            json: &field.json_name,
        })
    }

    /// Returns the gRPC method that is offered for an HTTP method and a path, without the query.
    pub fn find<'s>(&'s self, method: &'s str, path: &'s str) -> Match<'s> {
        match self.table.find(method, path) {
            Ok((UNSUPPORTED_INDEX, _)) => Match::None,
            Ok((index, segments)) => Match::Call(Call::new(&self.bindings[index], &segments)),
            Err(methods) if methods.is_empty() => Match::None,
            Err(methods) => Match::OtherMethods(methods),
        }
    }
}
