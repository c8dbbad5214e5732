package frame

import (
	"context"
	"fmt"
	"strings"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
)

// CheckVisible is for a thing that seems to be missing: to a member, so does all of another project.
func CheckVisible(ctx context.Context, c *client.Client, project string) error {
	who, err := client.Call(ctx, c, api.OpWhoami, api.WhoamiParams{}, client.AcrossProjects())
	if err != nil || len(who.Projects) == 0 || who.ClusterRole != nil {
		return err
	}
	for _, own := range who.Projects {
		if strings.EqualFold(own.Project, project) {
			return nil
		}
	}
	return &client.Error{
		Detail: fmt.Sprintf("the token has no role in project %s, so it cannot tell whether this still exists", project),
		Remedy: "use a token of that project, or forget the resource with `tofu state rm`",
	}
}
