// Makes every table fit its place, so that no column or button hides behind a scroll bar.
//
// Only the browser knows how wide the names in a table are. One that is too wide first wraps its
// cells, and then stacks each row; style.css has both layouts.

const LAYOUTS = ["wrapped", "stacked"];

function fitTables() {
  for (const frame of document.querySelectorAll(".table")) {
    // A table never widens again while it is on display, or it would flicker as its data change.
    for (const layout of LAYOUTS.slice(LAYOUTS.indexOf(frame.dataset.layout) + 1)) {
      if (frame.scrollWidth > frame.clientWidth) frame.dataset.layout = layout;
    }
  }
}

let width = innerWidth;

function refit() {
  // A phone's keyboard and address bar change only the height.
  if (width === innerWidth) return;
  width = innerWidth;
  for (const frame of document.querySelectorAll(".table")) delete frame.dataset.layout;
  fitTables();
}

export function keepTablesFitted() {
  new MutationObserver(fitTables).observe(document.body, { childList: true, characterData: true, subtree: true });
  addEventListener("resize", refit);
}
