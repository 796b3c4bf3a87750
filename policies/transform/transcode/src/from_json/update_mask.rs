//! Derives the field mask of a PATCH request from the members of its body, as grpc-gateway does.

use super::{Encoder, Parameters, Result, Token, Tokens};
use crate::{
    budget::SKIPPED_TOKEN_WORK,
    field_number,
    types::{Field, Form, Message, Types},
    wire,
};

impl Encoder<'_, '_> {
    /// Appends the request's only `FieldMask`, unless the path or the query sets it.
    ///
    /// `body` is positioned after the `{` of the object for the field `body_field`. That object
    /// must already have been converted, which has checked its depth and rejected duplicate
    /// members.
    pub(crate) fn append_update_mask(
        &mut self,
        request: &Message,
        body_field: usize,
        body: Tokens<'_>,
        parameters: &Parameters,
    ) -> Result {
        let Some(mask_index) = sole_mask_index(self.types, request) else {
            return Ok(());
        };
        if parameters.fields.contains_key(&mask_index) {
            return Ok(());
        }
        let Some(resource) = maskable_type(self.types, &request.fields[body_field]) else {
            return Ok(());
        };

        self.append_nested(&request.fields[mask_index], |this| {
            this.append_paths(resource, body, "")
        })
    }

    /// Appends the paths of the values in an opened object, sorted by name. Each begins with
    /// `prefix`.
    fn append_paths(&mut self, message: &Message, mut json: Tokens<'_>, prefix: &str) -> Result {
        let types = self.types;
        // Each named field, with the tokens of its value if that is a non-empty object.
        let mut members = Vec::new();
        while let Some((name, token)) = self.next_member(&mut json)? {
            let value = json.clone();
            let skipped_tokens = json.skip_value(&token);
            let skipped_bytes = value.unread() - json.unread();
            self.output
                .spend(skipped_bytes + skipped_tokens * SKIPPED_TOKEN_WORK)?;

            if let Some(index) = message.find(&name, self.options.has_strict_names) {
                let has_members = token == Token::Object && value.clone().next().is_some();
                members.push((&message.fields[index], has_members.then_some(value)));
            }
        }

        members.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        for (field, object) in members {
            let path = format!("{prefix}{}", field.name);
            if let Some(object) = object
                && let Some(nested_type) = maskable_type(types, field)
            {
                self.append_paths(nested_type, object, &format!("{path}."))?;
            } else {
                wire::write_bytes(self.output, field_number::FIELD_MASK_PATHS, path.as_bytes())?;
            }
        }
        Ok(())
    }
}

/// Returns the index of the `FieldMask` of a request, if it has exactly one.
fn sole_mask_index(types: &Types, request: &Message) -> Option<usize> {
    let mut masks = request.fields.iter().enumerate().filter(|(_, field)| {
        types
            .single_message_type(field)
            .is_some_and(|message| message.form == Form::FieldMask)
    });
    let (index, _) = masks.next()?;
    masks.next().is_none().then_some(index)
}

/// Returns a field's type if a mask can name the fields within it. Lists, maps and well-known types
/// are replaced as a whole.
fn maskable_type<'t>(types: &'t Types, field: &Field) -> Option<&'t Message> {
    types
        .single_message_type(field)
        .filter(|message| message.form == Form::Object)
}
