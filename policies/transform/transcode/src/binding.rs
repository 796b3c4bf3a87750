//! The HTTP binding of a gRPC method, from its `google.api.http` option.

use std::sync::Arc;

use prost_reflect::{DynamicMessage, MethodDescriptor};

use crate::{
    template::Template,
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
    pub(crate) method: MethodDescriptor,
    pub(crate) types: Arc<Types>,
    /// The indexes of the types of the request and the response.
    input: usize,
    output: usize,
    /// The path of the gRPC request: `/package.Service/Method`.
    pub(crate) path: String,
    /// The HTTP method, or `*` for all methods.
    pub(crate) http_method: String,
    pub(crate) template: Template,
    /// For each variable of the template, the indexes of the fields on the path to its value.
    pub(crate) variables: Vec<Vec<usize>>,
    pub(crate) body: Body,
    /// The index of the field that becomes the response, or `None` for the whole message.
    pub(crate) reply: Option<usize>,
}

impl Binding {
    pub(crate) fn input(&self) -> &Message {
        &self.types.messages[self.input]
    }

    pub(crate) fn output(&self) -> &Message {
        &self.types.messages[self.output]
    }

    /// True if a message, or its field with index `part`, is a single `google.api.HttpBody`.
    pub(crate) fn is_http_body(&self, message: &Message, part: Option<usize>) -> bool {
        let Some(field) = part.map(|index| &message.fields[index]) else {
            return message.is_http_body();
        };
        field.shape == Shape::Single
            && self
                .types
                .message_type(field)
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

/// A `google.api.HttpRule`.
#[derive(Debug, Default)]
pub(crate) struct Rule {
    pub(crate) method: String,
    pub(crate) path: String,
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
        let option = extension.filter(|extension| options.has_extension(extension));
        let Some(option) = option.map(|extension| options.get_extension(&extension).into_owned())
        else {
            let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
            return vec![Self {
                method: "POST".into(),
                path,
                body: "*".into(),
                ..Self::default()
            }];
        };
        let Some(rule) = option.as_message() else {
            return Vec::new();
        };

        let more = rule.get_field_by_name("additional_bindings");
        let more = more
            .as_deref()
            .and_then(|more| more.as_list())
            .unwrap_or_default();
        let more = more.iter().filter_map(|rule| rule.as_message());
        std::iter::once(rule).chain(more).map(Self::new).collect()
    }

    fn new(rule: &DynamicMessage) -> Self {
        let text = |message: &DynamicMessage, name: &str| {
            let value = message.get_field_by_name(name);
            value
                .as_deref()
                .and_then(|value| value.as_str())
                .unwrap_or_default()
                .to_owned()
        };
        let standard = ["get", "put", "post", "delete", "patch"].into_iter();
        let named = standard
            .map(|name| (name.to_uppercase(), text(rule, name)))
            .find(|(_, path)| !path.is_empty());
        let custom = || {
            let custom = rule.get_field_by_name("custom");
            let custom = custom.as_deref().and_then(|custom| custom.as_message());
            custom.map(|custom| (text(custom, "kind"), text(custom, "path")))
        };
        let (method, path) = named.or_else(custom).unwrap_or_default();
        Self {
            method,
            path,
            body: text(rule, "body"),
            response_body: text(rule, "response_body"),
        }
    }

    /// Compiles the rule, or returns an error message.
    pub(crate) fn compile(
        &self,
        method: &MethodDescriptor,
        types: &Arc<Types>,
    ) -> Result<Binding, String> {
        let indexes = types
            .index(method.input().full_name())
            .zip(types.index(method.output().full_name()));
        let (input, output) = indexes.ok_or("its types are unknown")?;
        let template = Template::parse(&self.path)
            .map_err(|error| format!("the path `{}`: {error}", self.path))?;
        let variables = template.variables.iter().map(|variable| {
            let fields = types.resolve(&types.messages[input], &variable.field, false);
            let fields = fields
                .filter(|(_, last)| last.shape == Shape::Single)
                .map(|(indexes, _)| indexes);
            fields.ok_or_else(|| {
                format!(
                    "the path `{}` needs a field `{}` with a plain value",
                    self.path, variable.field
                )
            })
        });
        let variables = variables.collect::<Result<_, _>>()?;
        let find = |message: usize, option: &str, name: &str| {
            let Message {
                descriptor, fields, ..
            } = &types.messages[message];
            let index = fields.iter().position(|field| *field.name == *name);
            index.ok_or_else(|| {
                format!(
                    "`{option}` names `{name}`, which `{}` lacks",
                    descriptor.full_name()
                )
            })
        };
        let body = match &*self.body {
            "" => Body::None,
            "*" => Body::Whole,
            name => Body::Field(find(input, "body", name)?),
        };
        let reply = match &*self.response_body {
            "" => None,
            name => Some(find(output, "response_body", name)?),
        };
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        Ok(Binding {
            method: method.clone(),
            http_method: self.method.clone(),
            types: types.clone(),
            input,
            output,
            path,
            template,
            variables,
            body,
            reply,
        })
    }
}
