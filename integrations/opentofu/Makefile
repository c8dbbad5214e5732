# Builds and checks the provider. The Makefile of the checkout calls this one.

ROOT := $(abspath ../..)
PYTHON ?= python3
# `host` stands for the platform of this machine.
PLATFORMS ?= linux_amd64 linux_arm64 darwin_amd64 darwin_arm64 windows_amd64
MIRROR ?= $(ROOT)/dist/provider
LICENCES ?= $(ROOT)/dist/provider-licences
# Without the suffix -dev: OpenTofu would take such a version only from a configuration that names it.
VERSION := $(shell sed -n 's/^__version__ = "\([0-9.]*\).*/\1/p' $(ROOT)/novacron/__init__.py)
RELEASE := $(MIRROR)/novacron.internal/novacron/novacron/$(VERSION)

# Every tool gets the same flags, so that they share one compilation of the dependencies.
export CGO_ENABLED := 0
export GOFLAGS := -trimpath -buildvcs=false

# The path of a program, which is installed at its first use.
program = $$(cd '$(ROOT)' && '$(PYTHON)' -m bench.programs $(1))
with_go = set -e; go=$(call program,go); PATH="$${go%/*}:$$PATH"
# Two builds at once would each compile the dependencies. Not go.mod, which Go locks itself.
in_turn = if command -v flock >/dev/null; then exec 9<Makefile; flock 9; fi

.PHONY: build licences check

build:
	@$(with_go); $(in_turn); for platform in $(PLATFORMS); do \
	  if [ $$platform = host ]; then platform=$$(go env GOHOSTOS)_$$(go env GOHOSTARCH); fi; \
	  export GOOS=$${platform%_*} GOARCH=$${platform#*_}; \
	  file='$(RELEASE)'/$$platform/terraform-provider-novacron_v$(VERSION)$$(go env GOEXE); \
	  go build -ldflags '-s -w -X main.version=$(VERSION)' -o "$$file" .; \
	  echo "$$file"; \
	done

# Those of the modules that the provider is linked with.
licences:
	@$(with_go); modules=$$(go list -deps -f '{{with .Module}}{{if .Version}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' .); \
	  echo "$$modules" | sort -u | while read -r module folder; do \
	    mkdir -p '$(LICENCES)'/"$$module"; \
	    find "$$folder" -maxdepth 1 -type f \( -iname 'licen[cs]e*' -o -iname 'notice*' \) -exec install -m644 {} '$(LICENCES)'/"$$module" \; ; \
	  done

check:
	@$(with_go); files=$$("$$(go env GOROOT)/bin/gofmt" -l .); \
	  if [ -n "$$files" ]; then echo "Not formatted; run gofmt -w on:" $$files >&2; exit 1; fi
	@$(with_go); go vet ./...
	@$(with_go); go tool staticcheck ./...
	@$(with_go); TOFU=$(call program,tofu); export TOFU; go test -vet=off ./...
