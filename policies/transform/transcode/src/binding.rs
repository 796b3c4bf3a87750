//! The HTTP binding of a gRPC method, from its `google.api.http` option.

use std::sync::Arc;

use prost_reflect::{DynamicMessage, MethodDescriptor};

use crate::{
    template::{Template, Variable},
    types::{Message, Shape, Types},
};

/// An HTTP method and the paths at which a gRPC method is offered as JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address<'s> {
    /// The path of gRPC requests: `/package.Service/Method`.
    pub grpc_path: &'s str,
    /// The HTTP method, or `*` for all methods.
    pub method: &'s str,
    /// The paths without escapes, such as `/v1/books/*:copy`. `*` is one segment, and `**` is any
    /// number of segments.
    pub paths: String,
}

/// A compiled HTTP binding of a gRPC method.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) grpc_method: MethodDescriptor,
    pub(crate) types: Arc<Types>,
    /// The indexes of the types of the request and the response.
    request_type_index: usize,
    response_type_index: usize,
    /// The path of the gRPC request: `/package.Service/Method`.
    pub(crate) grpc_path: String,
    /// The HTTP method, or `*` for all methods.
    pub(crate) http_method: String,
    pub(crate) template: Template,
    /// For each variable of the template, the indexes of the fields on the path to its value.
    pub(crate) variables: Vec<Vec<usize>>,
    pub(crate) body: Body,
    /// The index of the field that becomes the response, or `None` for the whole message.
    pub(crate) response_field_index: Option<usize>,
}

impl Binding {
    pub(crate) fn request_type(&self) -> &Message {
        &self.types.messages[self.request_type_index]
    }

    pub(crate) fn response_type(&self) -> &Message {
        &self.types.messages[self.response_type_index]
    }

    /// True if a message, or its field at `field_index`, is a single `google.api.HttpBody`.
    pub(crate) fn is_http_body(&self, message: &Message, field_index: Option<usize>) -> bool {
        let Some(index) = field_index else {
            return message.is_http_body();
        };
        let field = &message.fields[index];
        self.types
            .single_message_type(field)
            .is_some_and(Message::is_http_body)
    }
}

/// The part of the message that the request body maps to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Body {
    None,
    Whole,
    /// The field with this index.
    Field(usize),
}

impl Body {
    /// Returns the index of the field, if the body is only one field of the message.
    pub(crate) fn field(&self) -> Option<usize> {
        match self {
            Self::Field(index) => Some(*index),
            Self::None | Self::Whole => None,
        }
    }
}

/// A `google.api.HttpRule`.
#[derive(Debug, Default)]
pub(crate) struct Rule {
    pub(crate) http_method: String,
    pub(crate) http_path: String,
    body: String,
    response_body: String,
}

impl Rule {
    /// Returns the HTTP rules of a method. A method without rules gets its gRPC path.
    pub(crate) fn for_method(method: &MethodDescriptor) -> Vec<Self> {
        let options = method.options();
        let extension = method
            .parent_pool()
            .get_extension_by_name("google.api.http");
        let Some(extension) = extension.filter(|extension| options.has_extension(extension)) else {
            return vec![Self {
                http_method: "POST".into(),
                http_path: grpc_path(method),
                body: "*".into(),
                ..Self::default()
            }];
        };

        let option = options.get_extension(&extension);
        let Some(rule) = option.as_message() else {
            return Vec::new();
        };

        let mut rules = vec![Self::new(rule)];
        if let Some(additional) = rule.get_field_by_name("additional_bindings")
            && let Some(values) = additional.as_list()
        {
            let messages = values.iter().filter_map(|value| value.as_message());
            rules.extend(messages.map(Self::new));
        }
        rules
    }

    fn new(rule: &DynamicMessage) -> Self {
        let (http_method, http_path) = method_and_path(rule).unwrap_or_default();
        Self {
            http_method,
            http_path,
            body: string_field(rule, "body"),
            response_body: string_field(rule, "response_body"),
        }
    }

    /// Compiles the rule, or returns an error message.
    pub(crate) fn compile(
        &self,
        method: &MethodDescriptor,
        types: &Arc<Types>,
    ) -> Result<Binding, String> {
        const UNKNOWN_TYPES: &str = "its types are unknown";

        let request_type_index = types
            .index(method.input().full_name())
            .ok_or(UNKNOWN_TYPES)?;
        let response_type_index = types
            .index(method.output().full_name())
            .ok_or(UNKNOWN_TYPES)?;
        let request = &types.messages[request_type_index];
        let response = &types.messages[response_type_index];

        let template = Template::parse(&self.http_path)
            .map_err(|error| format!("the path `{}`: {error}", self.http_path))?;
        let variables = template
            .variables
            .iter()
            .map(|variable| self.resolve_variable(variable, request, types))
            .collect::<Result<_, _>>()?;

        let body = match &*self.body {
            "" => Body::None,
            "*" => Body::Whole,
            name => Body::Field(find_field(request, "body", name)?),
        };
        let response_field_index = match &*self.response_body {
            "" => None,
            name => Some(find_field(response, "response_body", name)?),
        };

        Ok(Binding {
            grpc_method: method.clone(),
            http_method: self.http_method.clone(),
            types: types.clone(),
            request_type_index,
            response_type_index,
            grpc_path: grpc_path(method),
            template,
            variables,
            body,
            response_field_index,
        })
    }

    /// Returns the indexes of the fields on the path to a variable's value.
    fn resolve_variable(
        &self,
        variable: &Variable,
        request: &Message,
        types: &Types,
    ) -> Result<Vec<usize>, String> {
        let has_strict_names = false;
        match types.resolve(request, &variable.field, has_strict_names) {
            Some((indexes, field)) if field.shape == Shape::Single => Ok(indexes),
            _ => Err(format!(
                "the path `{}` needs a field `{}` with a plain value",
                self.http_path, variable.field
            )),
        }
    }
}

/// Returns `/package.Service/Method`.
fn grpc_path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// Returns the HTTP method and the path template of a `google.api.HttpRule`.
fn method_and_path(rule: &DynamicMessage) -> Option<(String, String)> {
    for method in ["get", "put", "post", "delete", "patch"] {
        let path = string_field(rule, method);
        if !path.is_empty() {
            return Some((method.to_uppercase(), path));
        }
    }

    let custom = rule.get_field_by_name("custom")?;
    let pattern = custom.as_message()?;
    Some((string_field(pattern, "kind"), string_field(pattern, "path")))
}

/// Returns the string in a field. It is empty if the field is missing or has another type.
fn string_field(message: &DynamicMessage, name: &str) -> String {
    match message.get_field_by_name(name) {
        Some(value) => value.as_str().unwrap_or_default().to_owned(),
        None => String::new(),
    }
}

/// Returns the index of the field that an option of a rule names.
fn find_field(message: &Message, option: &str, name: &str) -> Result<usize, String> {
    let index = message.fields.iter().position(|field| *field.name == *name);
    index.ok_or_else(|| {
        let type_name = message.descriptor.full_name();
        format!("`{option}` names `{name}`, which `{type_name}` lacks")
    })
}
