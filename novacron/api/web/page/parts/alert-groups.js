// The alerts of one fault, as one. The node finds the groups; the page adds no rules.

/** Return the `alerts` without those that another of them leads, which has them in `below`. */
export function foldAlerts(alerts) {
  const below = new Map(alerts.filter((one) => one.leads).map((one) => [one.group, []]));
  const isLed = (one) => !one.leads && below.has(one.group);
  for (const one of alerts.filter(isLed)) below.get(one.group).push(one);
  return alerts.filter((one) => !isLed(one)).map((one) => ({ ...one, below: one.leads ? below.get(one.group) : [] }));
}
