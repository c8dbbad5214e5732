# `make manual` builds the manual into the package, from where each node serves it.
site_name: NovaCron manual
docs_dir: ../../docs
site_dir: ../../novacron/api/web/manual
exclude_docs: |
  /reference/novacron.1

# Links name files, so the pages also work from a directory.
use_directory_urls: false
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

# The stock themes need inline scripts, which the node's content security policy forbids.
theme:
  name: null
  custom_dir: theme
  static_templates: [search.html]
  search_index_only: true
# The hooks take the navigation from docs/README.md.
hooks: [hooks.py]
plugins: [search]
