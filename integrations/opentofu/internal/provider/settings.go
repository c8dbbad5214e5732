package provider

import (
	"bytes"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf16"

	"github.com/hashicorp/terraform-plugin-framework-validators/stringvalidator"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/provider/schema"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/spelling"
)

type settings struct {
	Endpoints     []types.String `tfsdk:"endpoints"`
	Token         types.String   `tfsdk:"token"`
	TokenFile     types.String   `tfsdk:"token_file"`
	CACertificate types.String   `tfsdk:"ca_certificate"`
	CAFile        types.String   `tfsdk:"ca_file"`
	Project       types.String   `tfsdk:"project"`
	RetryTimeout  types.String   `tfsdk:"retry_timeout"`
	KeepDataDisks types.Bool     `tfsdk:"keep_data_disks"`
}

var (
	projectPattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$`)
	tokenPattern   = regexp.MustCompile(`^[!-~]+$`)
	retryTimeout   = spelling.Duration.OrZero("none")
)

func excludes(other string) []validator.String {
	return []validator.String{stringvalidator.ConflictsWith(path.MatchRoot(other))}
}

var settingsSchema = schema.Schema{
	Description: "Manages the VMs, images, networks and projects of a NovaCron cluster.",
	Attributes: map[string]schema.Attribute{
		"endpoints": schema.ListAttribute{
			Optional: true, ElementType: types.StringType,
			Description: "Nodes of one cluster, each as HOST, HOST:PORT or a URL. The next is used when one fails. Default: NOVACRON_ENDPOINTS, separated by commas.",
		},
		"token": schema.StringAttribute{
			Optional: true, Sensitive: true, Validators: excludes("token_file"),
			Description: "A token that is valid on all endpoints, from `novacron token create --cluster`. Default: NOVACRON_TOKEN.",
		},
		"token_file": schema.StringAttribute{Optional: true, Description: "A file with the token. Default: NOVACRON_TOKEN_FILE."},
		"ca_certificate": schema.StringAttribute{
			Optional: true, Validators: excludes("ca_file"), Description: "The CA certificates to trust, as PEM.",
		},
		"ca_file": schema.StringAttribute{
			Optional:    true,
			Description: "A file with the CA certificates to trust, such as the cluster's pki/ca.pem. Default: NOVACRON_CA_FILE, or else the system's CAs.",
		},
		"project": schema.StringAttribute{
			Optional:    true,
			Description: "The project of resources that name none. Default: NOVACRON_PROJECT, or the token's only project, or `default`.",
		},
		"retry_timeout": schema.StringAttribute{
			Optional: true, Validators: []validator.String{retryTimeout},
			Description: "How long a call is repeated while no node can serve it. Default: 2m.",
		},
		"keep_data_disks": schema.BoolAttribute{
			Optional:    true,
			Description: "Whether a plan fails if a VM would lose a disk other than root that its discard_disks does not list. Default: NOVACRON_KEEP_DATA_DISKS, or else false.",
		},
	},
}

// resolve completes the settings from the environment, and reports all that is wrong with them.
func (s settings) resolve(diagnostics *diag.Diagnostics) client.Config {
	config := client.Config{Endpoints: s.endpoints(diagnostics), Patience: client.DefaultPatience}
	var err error
	if config.Token, err = s.token(); err != nil {
		diagnostics.AddError("No valid token for NovaCron", err.Error())
	}
	if config.Authorities, err = s.authorities(); err != nil {
		diagnostics.AddError("No valid CA certificate for NovaCron", err.Error())
	}
	config.Project = strings.ToLower(orVariable(s.Project, "NOVACRON_PROJECT"))
	if config.Project != "" && !projectPattern.MatchString(config.Project) {
		diagnostics.AddError("Invalid project", fmt.Sprintf(
			"%q, from project or NOVACRON_PROJECT, is no project's name: use up to 32 letters, digits and -.", config.Project))
	}
	if seconds := retryTimeout.Value(s.RetryTimeout); seconds != nil {
		const year = 365 * 86400 // More could overflow.
		config.Patience = time.Duration(min(*seconds, year)) * time.Second
	}
	return config
}

func (s settings) keepsDataDisks(diagnostics *diag.Diagnostics) bool {
	if !s.KeepDataDisks.IsNull() {
		return s.KeepDataDisks.ValueBool()
	}
	switch text := orVariable(types.StringNull(), "NOVACRON_KEEP_DATA_DISKS"); strings.ToLower(text) {
	case "true", "yes", "on", "1":
		return true
	case "false", "no", "off", "0", "":
	default:
		diagnostics.AddError("Invalid NOVACRON_KEEP_DATA_DISKS", fmt.Sprintf("%q is neither true nor false.", text))
	}
	return false
}

func orVariable(value types.String, variable string) string {
	if value.IsNull() {
		return strings.TrimSpace(os.Getenv(variable))
	}
	return strings.TrimSpace(value.ValueString())
}

func (s settings) endpoints(diagnostics *diag.Diagnostics) (parsed []*url.URL) {
	source, texts := "endpoints", []string{}
	for _, text := range s.Endpoints {
		texts = append(texts, text.ValueString())
	}
	if s.Endpoints == nil {
		source = "NOVACRON_ENDPOINTS"
		texts = strings.FieldsFunc(os.Getenv(source), func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	}
	if len(texts) == 0 {
		diagnostics.AddError("No endpoint of NovaCron", `Set endpoints = ["node-a:7400", "node-b:7400"] in the provider's block, or NOVACRON_ENDPOINTS.`)
	}
	for i, text := range texts {
		address, err := client.ParseEndpoint(text)
		if err != nil {
			diagnostics.AddError("Invalid endpoint", fmt.Sprintf(
				"Entry %d of %s is invalid: %s. Use a form such as node-a:7400, [::1]:7400 or https://example.org/novacron.", i+1, source, err))
			continue
		}
		if host := address.Hostname(); address.Scheme == "http" && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			diagnostics.AddWarning("The token is sent unencrypted", fmt.Sprintf("The endpoint %s does not use TLS. Use https://.", address))
		}
		parsed = append(parsed, address)
	}
	return parsed
}

func (s settings) token() (string, error) {
	token, file := strings.TrimSpace(s.Token.ValueString()), s.TokenFile.ValueString()
	if s.Token.IsNull() && s.TokenFile.IsNull() {
		token, file = orVariable(s.Token, "NOVACRON_TOKEN"), orVariable(s.TokenFile, "NOVACRON_TOKEN_FILE")
		if token != "" && file != "" {
			return "", errors.New("both NOVACRON_TOKEN and NOVACRON_TOKEN_FILE are set: unset one of them")
		}
	}
	if file != "" {
		var err error
		if token, err = readText(file); err != nil {
			// The name is left out, since it may be the token by mistake.
			return "", fmt.Errorf("cannot read the file that token_file or NOVACRON_TOKEN_FILE names: %w", err)
		}
	}
	if token == "" {
		return "", errors.New("the token is missing or empty: set token, token_file, NOVACRON_TOKEN or NOVACRON_TOKEN_FILE to one from `novacron token create NAME --role operator --cluster`")
	}
	if !tokenPattern.MatchString(token) {
		return "", errors.New("the token has blanks, several lines or other characters than ASCII: give only what `novacron token create` has printed")
	}
	return token, nil
}

func (s settings) authorities() (*x509.CertPool, error) {
	text, source := s.CACertificate.ValueString(), "ca_certificate"
	if s.CACertificate.IsNull() {
		if source = orVariable(s.CAFile, "NOVACRON_CA_FILE"); source == "" {
			return nil, nil
		}
		var err error
		if text, err = readText(source); err != nil {
			return nil, fmt.Errorf("cannot read %s, which ca_file or NOVACRON_CA_FILE names: %w", source, err)
		}
	}
	// A certificate in a configuration is often indented.
	text = regexp.MustCompile(`(?m)^[ \t]+`).ReplaceAllString(text, "")
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(text)) {
		return nil, fmt.Errorf("%s has no PEM certificate: give the path of the cluster's pki/ca.pem as ca_file, or its content as ca_certificate", source)
	}
	return pool, nil
}

// readText reads a file as editors and PowerShell write it. Its error does not repeat the name.
func readText(name string) (string, error) {
	if rest, found := strings.CutPrefix(name, "~/"); found {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", err
		}
		name = filepath.Join(home, rest)
	}
	data, err := os.ReadFile(name)
	if failure, ok := errors.AsType[*fs.PathError](err); ok {
		return "", failure.Err
	}
	text := string(data)
	if bytes.HasPrefix(data, []byte{0xff, 0xfe}) {
		units := make([]uint16, len(data)/2)
		for i := range units {
			units[i] = binary.LittleEndian.Uint16(data[2*i:])
		}
		text = string(utf16.Decode(units))
	}
	return strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")), err
}
