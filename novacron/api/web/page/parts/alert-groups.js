// The alerts of one fault, as one. The node finds the groups; the page adds no rules.

/**
 * Return the `alerts` without those that another of them leads, which has them in `below`.
 * A group takes the place of its first alert, so that what fires stays at the top.
 */
export function foldAlerts(alerts) {
  const leads = new Map(alerts.filter((one) => one.leads).map((one) => [one.group, { ...one, below: [] }]));
  for (const one of alerts) if (!one.leads) leads.get(one.group)?.below.push(one);
  return [...new Set(alerts.map((one) => leads.get(one.group) ?? { ...one, below: [] }))];
}

/** Return what fires of a folded `alert`: itself, or while it is pending, those below it. */
export const firingOf = (alert) => (alert.state === "firing" ? [alert] : alert.below.filter((one) => one.state === "firing"));
