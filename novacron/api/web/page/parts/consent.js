// Sends a planned change only after the user has seen what it would end, destroy or refuse.

import { NOT_SENT, transmit } from "./api.js";
import { askInOwnDialog, submittingDialog } from "./forms.js";
import { openNotification } from "./notices.js";
import { merged, needsConsent, planOf, renderSurprises } from "./plans.js";

/**
 * Plan the `prepared` changes, which may be a promise, and return `{plan, shown}` if they may be sent: that plan, and
 * the one which the user has seen. Otherwise throws NOT_SENT, and the dialog that is being submitted shows the plan. Its
 * next submission is the consent.
 */
export async function obtainConsent(prepared) {
  const dialog = submittingDialog();
  const changes = await prepared;
  const shown = dialog?.shownPlanOf(changes);
  // To plan thousands of VMs twice would take long. The responses name what has changed meanwhile.
  const plan = shown && changes.length > 1 ? shown : await planOf(changes);
  if (dialog?.isClosed()) throw NOT_SENT;
  if (!needsConsent(plan, shown)) return { plan, shown };
  if (dialog) dialog.ask(changes, plan);
  else if (await askInOwnDialog(plan)) return { plan, shown: plan };
  throw NOT_SENT;
}

/** Render what the changes with these `responses` have done, or could not check, without the user's having seen it. */
export const surprises = ({ plan, shown }, responses) => renderSurprises(merged([{ unknown: plan.unknown }, ...responses.map((one) => one?.plan)]), shown);

/** Send `changes` one after the other, and return the last response. */
export async function sendWithConsent(...changes) {
  const title = submittingDialog()?.title ?? "Request";
  const consent = await obtainConsent(changes);
  const responses = [];
  for (const change of changes) responses.push(await transmit(change));
  const news = surprises(consent, responses);
  if (news.length) openNotification(title)("accepted", news);
  return responses.at(-1);
}
