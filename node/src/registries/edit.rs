//! The edits with which a controller changes its objects.

use model::{
    Name, Op, Revision,
    controller::AUTHOR_PREFIX,
    event::{Action, MESSAGE_BYTES_MAX},
};
use raft::Edit;

/// The request that the audit log names for the changes of a controller.
const REQUEST: &str = "Gateway API";

/// Returns the edit of the controller of `registry`. It has no guard, and conflicts unless the
/// config is at `base`. The message is cut to the limit, and loses its control characters.
pub(crate) fn controller_edit(
    registry: &Name,
    ops: Vec<Op>,
    base: Revision,
    mut message: String,
) -> Edit {
    message.retain(|character| !character.is_control());
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    Edit {
        ops,
        base: Some(base),
        author: format!("{AUTHOR_PREFIX}{registry}"),
        action: Some(Action::of_cluster(REQUEST, message)),
        ..Edit::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_edit_has_the_author_of_the_controller_and_a_valid_message() {
        let message = format!("a\n{}", "é".repeat(MESSAGE_BYTES_MAX));
        let edit = controller_edit(
            &Name::new("prod").unwrap(),
            Vec::new(),
            Revision(1),
            message,
        );
        let action = edit.action.unwrap();
        assert_eq!(action.owner(&edit.author), model::Owner::Controller("prod"));
        assert_eq!(model::event::check_message(&action.message), Ok(()));
    }
}
