package infrastructure

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
)

var (
	copyID      = regexp.MustCompile(`(?i)^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
	digestInSum = regexp.MustCompile(`(?i)\b(?:[0-9a-f]{64}){1,2}\b`)
	// The node unpacks or converts such files, so their digest is not that of the stored image.
	packed = regexp.MustCompile(`(?i)\.(vmdk|vhdx?|vdi|ova|zip|tar|t?(gz|xz|bz2|zst)|lz4)$`)
	// unrecorded is in the state of an imported image. Unlike null, a plan may keep it in place of
	// the configured value, and so be empty.
	unrecorded = types.StringValue("")
)

// origin is where an image comes from. The cluster remembers only a name or URL of it.
type origin struct {
	URL        types.String `tfsdk:"url"`
	Catalog    types.String `tfsdk:"catalog"`
	File       types.String `tfsdk:"file"`
	VM         types.String `tfsdk:"vm"`
	Snapshot   types.String `tfsdk:"snapshot"`
	Disk       types.String `tfsdk:"disk"`
	Checksum   types.String `tfsdk:"checksum"`
	FileSHA256 types.String `tfsdk:"file_sha256"`
}

// isGiven is false also for the empty text that a generated configuration copies from the state.
func isGiven(text types.String) bool { return text.IsUnknown() || text.ValueString() != "" }

func (o origin) isEmpty() bool {
	return !isGiven(o.URL) && !isGiven(o.Catalog) && !isGiven(o.File) && !isGiven(o.VM)
}

// isSameVM says whether both are the same disk of the same VM or snapshot, or neither is of a VM.
func (o origin) isSameVM(other origin) bool {
	isSame := func(a, b types.String) bool {
		return !a.IsUnknown() && strings.EqualFold(a.ValueString(), b.ValueString())
	}
	return isSame(o.VM, other.VM) && isSame(o.Snapshot, other.Snapshot) && isSame(o.Disk, other.Disk)
}

func unrecordedOrigin(ctx context.Context, c *client.Client, found api.ClusterImage) (origin, error) {
	guess := origin{URL: unrecorded, Catalog: unrecorded, File: unrecorded, Checksum: unrecorded}
	if !strings.Contains(found.Source, "://") {
		return guess, nil
	}
	published, err := client.Call(ctx, c, api.OpImageCatalog, api.ImageCatalogParams{}, everywhere)
	for _, entry := range published.Catalog {
		if entry.URL == found.Source {
			guess.Catalog = types.StringValue(entry.Name)
		}
	}
	return guess, err
}

func checksumFault(text string) string {
	if webAddress(strings.TrimSpace(text)) == "" || digestInSum.MatchString(text) {
		return ""
	}
	return "Use a SHA-256 of 64 hexadecimal digits, a SHA-512 of 128, a list that has one, or the URL of such a list."
}

// digestOf returns the digest that a checksum pins, or nothing for a URL or a list of several.
func digestOf(checksum types.String) string {
	text := strings.TrimSpace(checksum.ValueString())
	if found := digestInSum.FindAllString(text, 2); len(found) == 1 && webAddress(text) != "" {
		return strings.ToLower(found[0])
	}
	return ""
}

// withoutLogin returns a URL without its user and password, and perhaps without its query.
func withoutLogin(text string, keepQuery bool) string {
	address, err := url.Parse(text)
	if err != nil {
		return text
	}
	address.User, address.Fragment, address.Host = nil, "", strings.ToLower(address.Host)
	if !keepQuery {
		address.RawQuery = ""
	}
	return address.String()
}

func expandHome(name string) string {
	if rest, found := strings.CutPrefix(name, "~/"); found {
		if home, err := os.UserHomeDir(); err == nil {
			return filepath.Join(home, rest)
		}
	}
	return name
}

func hashFile(name string) (string, error) {
	info, err := os.Stat(expandHome(name))
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() || info.Size() == 0 {
		return "", fmt.Errorf("%s is empty, or no regular file", name)
	}
	file, err := os.Open(expandHome(name))
	if err != nil {
		return "", err
	}
	defer file.Close()
	digest := sha256.New()
	_, err = io.Copy(digest, file)
	return hex.EncodeToString(digest.Sum(nil)), err
}

// verdict is what a configured origin means for a stored image.
type verdict int

const (
	// replace is for other content, and for what is not known to be the same.
	replace verdict = iota
	// record stores the configuration, and leaves the image.
	record
	// keep leaves the state too.
	keep
)

func recordIf(isSame bool) verdict {
	if isSame {
		return record
	}
	return replace
}

// judge compares the wanted origin with the image in the state.
func (wanted origin) judge(state imageModel) verdict {
	stored, content, source := state.origin, state.SHA256.ValueString(), state.Source.ValueString()
	isImported := stored.Checksum.Equal(unrecorded)
	if isGiven(wanted.VM) || isGiven(stored.VM) {
		return recordIf(wanted.isSameVM(stored) || (isImported && isSet(wanted.VM) && strings.HasPrefix(source, "VM ")))
	}
	if wanted.URL.IsUnknown() || wanted.Catalog.IsUnknown() || wanted.FileSHA256.IsUnknown() {
		return replace
	}
	if digest := wanted.FileSHA256.ValueString(); digest != "" {
		if isImported && digest == content {
			return keep
		}
		isNamesake := isImported && packed.MatchString(source) && filepath.Base(wanted.File.ValueString()) == source
		return recordIf(isNamesake || digest == content || digest == stored.FileSHA256.ValueString())
	}
	digest, before := digestOf(wanted.Checksum), digestOf(stored.Checksum)
	isSamePlace := strings.EqualFold(wanted.Catalog.ValueString(), stored.Catalog.ValueString())
	if address := wanted.URL.ValueString(); address != "" && isImported {
		isSamePlace = withoutLogin(address, false) == withoutLogin(source, false)
	} else if address != "" {
		isSamePlace = withoutLogin(address, true) == withoutLogin(stored.URL.ValueString(), true)
	}
	switch {
	case wanted.Checksum.IsUnknown():
		return replace
	case isImported && (digest == content || (digest == "" && isSamePlace)):
		return keep
	case digest == "":
		return recordIf(isSamePlace)
	case digest == content || digest == before:
		return record
	case len(digest) == len(before) || (len(digest) == len(content) && !packed.MatchString(source)):
		return replace
	}
	// Nothing that is known of the image can be compared with this digest.
	return recordIf(isSamePlace)
}
