//! Derives the field mask of a PATCH request from the members of its body, as grpc-gateway does.

use super::{Encoder, Parameters, Result, Token, Tokens};
use crate::{
    budget::VALUE_WORK,
    types::{Field, Form, Message, Shape},
    wire,
};

impl Encoder<'_, '_> {
    /// Appends the request's only `FieldMask`, unless the path or the query sets it. `body` is the
    /// opened object for the field with the index `part`. It must have been converted before, which
    /// limits its depth and its repeated members.
    pub(crate) fn update_mask(
        &mut self,
        request: &Message,
        part: usize,
        body: Tokens<'_>,
        parameters: &Parameters,
    ) -> Result {
        let types = self.types;
        let mut masks = request.fields.iter().enumerate().filter(|(_, field)| {
            field.shape == Shape::Single
                && types
                    .message_type(field)
                    .is_some_and(|message| message.form == Form::FieldMask)
        });
        let (Some((index, mask)), None) = (masks.next(), masks.next()) else {
            return Ok(());
        };

        let field = &request.fields[part];
        match types
            .message_type(field)
            .filter(|message| has_paths(field, message))
        {
            Some(resource) if !parameters.fields.contains_key(&index) => {
                self.nested(mask, |this| this.append_paths(resource, body, ""))
            }
            _ => Ok(()),
        }
    }

    /// Appends the paths of the values in an opened object, sorted by name. Each begins with
    /// `prefix`.
    fn append_paths(&mut self, message: &Message, mut json: Tokens<'_>, prefix: &str) -> Result {
        let types = self.types;
        let mut members = Vec::new();
        while let Some((name, token)) = self.next_member(&mut json)? {
            let value = json.clone();
            let tokens = json.skip_value(&token);
            self.output
                .spend(value.unread() - json.unread() + tokens * VALUE_WORK / 2)?;
            if let Some(index) = message.find(&name, self.options.has_strict_names) {
                let has_members = token == Token::Object && value.clone().next().is_some();
                members.push((&message.fields[index], has_members.then_some(value)));
            }
        }

        members.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        for (field, object) in members {
            let path = format!("{prefix}{}", field.name);
            match types
                .message_type(field)
                .filter(|inner| has_paths(field, inner))
                .zip(object)
            {
                Some((inner, object)) => self.append_paths(inner, object, &format!("{path}."))?,
                None => wire::write_bytes(self.output, 1, path.as_bytes())?,
            }
        }
        Ok(())
    }
}

/// True if a mask can name the fields within this field, whose type is `message`. Lists, maps and
/// well-known types are replaced as a whole.
fn has_paths(field: &Field, message: &Message) -> bool {
    field.shape == Shape::Single && message.form == Form::Object
}
