package plans

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/tfsdk"
)

const appliedKey = "applied"

// Private is a resource's private state.
type Private interface {
	GetKey(ctx context.Context, key string) ([]byte, diag.Diagnostics)
	SetKey(ctx context.Context, key string, value []byte) diag.Diagnostics
}

func fingerprint(config tfsdk.Config) []byte {
	return fmt.Appendf(nil, `"%x"`, sha256.Sum256([]byte(config.Raw.String())))
}

// NoteApplied is for Create and Update.
func NoteApplied(ctx context.Context, private Private, config tfsdk.Config) diag.Diagnostics {
	return private.SetKey(ctx, appliedKey, fingerprint(config))
}

// IsApplied says whether the configuration is the one that was applied last. A plan then only undoes
// what was changed by hand, and its refusal must not stop `tofu destroy`.
func IsApplied(ctx context.Context, private Private, config tfsdk.Config) bool {
	stored, _ := private.GetKey(ctx, appliedKey)
	return bytes.Equal(stored, fingerprint(config))
}

// mayPrecedeDestroy also holds for an import or an earlier release's state, of which it cannot be told.
func mayPrecedeDestroy(ctx context.Context, private Private, config tfsdk.Config) bool {
	stored, _ := private.GetKey(ctx, appliedKey)
	return len(stored) == 0 || IsApplied(ctx, private, config)
}
