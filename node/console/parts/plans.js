// Asks the node what a form would change.

import * as api from "../api.js";
import { ownTeam } from "../state.js";
import { PLURALS } from "./blocks.js";

/** @import * as Api from "../types.d.ts" */
/** @import { Plan } from "./change.js" */

/**
 * Asks the node what a document would change.
 * @param {string} document
 * @param {string | string[]} commands
 * @param {Api.Item} [item] the object with which the form was filled
 * @param {string} [team] the team that owns all objects in the document
 * @returns {Promise<Plan>}
 */
export async function planDocument(document, commands, item, team = item?.team ?? ownTeam()) {
  const result = await api.apply(document, team);
  // After the plan, so that no change slips through: `base` guards against later ones.
  if (item) await checkIsUnchanged(item);
  return {
    ...effects(result),
    command: [commands].flat().map((command) => team ? `${command} --team ${team}` : command).join(" && "),
    // The document of a team can't open a change.
    canWait: !team,
    make: (options) => api.apply(document, team, options),
  };
}

/** The parts of a plan that a dry run reports. @param {Api.WriteResult} result */
export function effects({ revision, steps = [], counts, reroutes, unprotected, unprotect, warnings }) {
  return { base: revision, steps, counts, reroutes, unprotected, unprotect, warnings };
}

/** Fails if a form would undo what somebody else has changed since it was opened. @param {Api.Item} item */
async function checkIsUnchanged({ kind, name, changed }) {
  const now = await api.object(/** @type {keyof Api.Specs} */ (PLURALS[kind]), name);
  if (now.changed > changed) {
    throw new Error(
      `Revision ${now.changed} has changed ${name} in the meantime, and this form would undo that. ` +
        "Close the form, and open it again.",
    );
  }
}

/** Fails if a form for a new object would replace an old one. @param {keyof Api.Specs} kind @param {string} name @param {string} advice */
export async function checkIsNew(kind, name, advice = "Choose another name.") {
  const { items: [found] } = await api.list(kind, { q: `name=${name}`, limit: 1 });
  if (found) throw new Error(`The ${found.kind} ${name} exists already. ${advice}`);
}
