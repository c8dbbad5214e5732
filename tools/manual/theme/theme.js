// The manual follows the theme that was chosen on the web page.
document.documentElement.dataset.theme = localStorage.theme ?? "";
