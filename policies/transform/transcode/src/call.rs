//! Turns a request into gRPC messages.

use std::sync::Arc;

use crate::{
    InvalidRequest, Options, UnknownNames,
    binding::{Binding, Body},
    budget::{ConversionBudget, Output, VALUE_WORK},
    frame,
    from_json::{Encoder, NO_PARAMETERS, Parameters, Source, Token, Tokens, shorten},
    types::Shape,
};

/// A request for a gRPC method.
#[derive(Debug, Clone)]
pub struct Call {
    pub(crate) binding: Arc<Binding>,
    /// The values of the variables in the path.
    values: Vec<String>,
}

impl Call {
    pub(crate) fn new(binding: &Arc<Binding>, path: &[&str]) -> Self {
        let template = &binding.template;
        let values = template
            .variables
            .iter()
            .map(|variable| template.value(variable, path))
            .collect();
        Self {
            binding: binding.clone(),
            values,
        }
    }

    /// Returns the path of the gRPC request: `/package.Service/Method`.
    pub fn path(&self) -> &str {
        &self.binding.grpc_path
    }

    /// True for a server-streaming method.
    pub fn streams_reply(&self) -> bool {
        self.binding.grpc_method.is_server_streaming()
    }

    /// Returns the body of the gRPC request: a message, or a stream of messages from a JSON list or
    /// from JSON lines. `content_type` belongs to the request.
    ///
    /// # Errors
    ///
    /// If a value has the wrong type, the method lacks it, a field has two values, or a limit is
    /// reached.
    pub fn request(
        &self,
        query: &str,
        content_type: &str,
        body: &[u8],
        options: Options,
        budget: ConversionBudget<'_>,
    ) -> Result<Vec<u8>, InvalidRequest> {
        let binding = &*self.binding;
        let mut output = Output::new(budget);
        output.spend(body.len())?;
        let parameters = self.parse_parameters(query, options, &mut output)?;

        if binding.body == Body::None {
            self.write_frame(Source::None, &parameters, options, &mut output)?;
        } else if binding.is_http_body(binding.request_type(), binding.body.field()) {
            let source = Source::Raw {
                content_type,
                data: body,
            };
            self.write_frame(source, &parameters, options, &mut output)?;
        } else {
            self.write_json_frames(body, &parameters, options, &mut output)?;
        }
        Ok(output.into_bytes())
    }

    /// Appends a frame for each message in a JSON body.
    fn write_json_frames(
        &self,
        body: &[u8],
        parameters: &Parameters,
        options: Options,
        output: &mut Output<'_>,
    ) -> Result<(), InvalidRequest> {
        let is_stream = self.binding.grpc_method.is_client_streaming();
        let is_list = is_stream && body.trim_ascii_start().starts_with(b"[");
        // A sequence is any number of top-level values, as in JSON lines.
        let is_sequence = body.trim_ascii().is_empty() || (is_stream && !is_list);
        let mut json = Tokens::new(body, is_sequence)?;
        if is_list {
            // Skips the opening bracket.
            json.next();
        }

        let Some(first) = json.next() else {
            if is_stream && parameters.is_empty() {
                return Ok(());
            }
            return self.write_frame(Source::None, parameters, options, output);
        };

        // The path and the query belong to the first message of a stream.
        self.write_frame(Source::Json(first, &mut json), parameters, options, output)?;
        while let Some(token) = json.next() {
            self.write_frame(
                Source::Json(token, &mut json),
                &NO_PARAMETERS,
                options,
                output,
            )?;
        }
        Ok(())
    }

    /// Appends one message with its frame header.
    fn write_frame(
        &self,
        source: Source<'_, '_>,
        parameters: &Parameters,
        options: Options,
        output: &mut Output<'_>,
    ) -> Result<(), InvalidRequest> {
        let binding = &*self.binding;
        let body_field = binding.body.field();
        // The object of a PATCH request is read a second time, for its field mask.
        let patch = match &source {
            Source::Json(Token::Object, json) if binding.http_method == "PATCH" => {
                Some(Tokens::clone(json))
            }
            _ => None,
        };

        let start = output.len();
        let mut encoder = Encoder::new(&binding.types, output, options);
        encoder.write(binding.request_type(), body_field, source, parameters)?;
        if let Some(body_field) = body_field
            && let Some(patch) = patch
        {
            encoder.append_update_mask(binding.request_type(), body_field, patch, parameters)?;
        }
        Ok(frame::insert_header(output, start)?)
    }

    /// Returns the values in the path and the query.
    fn parse_parameters(
        &self,
        query: &str,
        options: Options,
        output: &mut Output<'_>,
    ) -> Result<Parameters, InvalidRequest> {
        let binding = &*self.binding;
        let mut parameters = Parameters::default();
        let variables = binding.variables.iter().zip(&binding.template.variables);
        for ((field_path, variable), value) in variables.zip(&self.values) {
            let subject = format!("`{}` in the path", variable.field);
            parameters.add(field_path, Shape::Single, value.clone(), &subject)?;
        }

        // Each two bytes of a dotted name can add a nested message.
        output.spend(query.len().saturating_mul(VALUE_WORK))?;
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let subject = format!("The query parameter `{}`", shorten(&name));
            let resolved =
                binding
                    .types
                    .resolve(binding.request_type(), &name, options.has_strict_names);
            match resolved {
                Some((field_path, field)) if self.is_in_query(&field_path) => {
                    parameters.add(&field_path, field.shape, value.into_owned(), &subject)?;
                }
                // Google's clients send system parameters such as `$alt`. No field has such a name.
                _ if options.unknown_query == UnknownNames::Ignore || name.starts_with('$') => {}
                _ => return Err(InvalidRequest::Content(format!("{subject} is unknown."))),
            }
        }
        Ok(parameters)
    }

    /// True for a field that neither the path nor the body contains.
    fn is_in_query(&self, field_path: &[usize]) -> bool {
        let is_in_body = match &self.binding.body {
            Body::None => false,
            Body::Whole => true,
            Body::Field(index) => field_path.first() == Some(index),
        };
        let variables = &self.binding.variables;
        !is_in_body && !variables.iter().any(|variable| variable == field_path)
    }
}
