// Reloads the page once if a request for one of its modules is lost, since browsers never repeat one.
// Chromium drops all requests whenever an address of its host changes, as when a VPN connects.
// This is no module, so that it runs whatever becomes of those.

addEventListener(
  "error",
  ({ target }) => {
    const isReload = performance.getEntriesByType("navigation")[0]?.type === "reload";
    if (target.type === "module" && !isReload) setTimeout(() => location.reload(), 2000);
  },
  { capture: true },
);
