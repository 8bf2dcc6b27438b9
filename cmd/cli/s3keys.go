package cli

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"appliance/node/backup/restic"
	"appliance/raft/model"
)

// readS3Keys returns the credentials of S3 from a file with lines NAME=VALUE, or without one from the environment.
// The names are those of other programs that use S3.
func readS3Keys(file string) (*restic.S3Keys, error) {
	get := os.Getenv
	if file != "" {
		raw, err := os.ReadFile(file)
		if err != nil {
			return nil, model.Errorf(model.CodeNotFound, "%s cannot be read", file).Because("%v", err)
		}
		vars := map[string]string{}
		for line := range strings.Lines(string(raw)) {
			name, value, _ := strings.Cut(strings.TrimPrefix(strings.TrimSpace(line), "export "), "=")
			vars[name] = strings.Trim(value, `"'`)
		}
		get = func(name string) string { return vars[name] }
	}
	k := &restic.S3Keys{ID: get("AWS_ACCESS_KEY_ID"), Secret: get("AWS_SECRET_ACCESS_KEY"), Token: get("AWS_SESSION_TOKEN"),
		Region: cmp.Or(get("AWS_REGION"), get("AWS_DEFAULT_REGION"))}
	if k.ID == "" || k.Secret == "" {
		return nil, model.Errorf(model.CodeInvalid, "the credentials of S3 are missing").Because("AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY is not set").
			Try("use --env-file with a file that has both; sudo drops variables of your shell")
	}
	if name := get("AWS_CA_BUNDLE"); name != "" {
		raw, err := os.ReadFile(name)
		if err != nil {
			return nil, model.Errorf(model.CodeNotFound, "the file of AWS_CA_BUNDLE cannot be read").Because("%v", err).Try("name the certificate of the server's CA, or unset the variable")
		}
		k.CA = string(raw)
		k.CAFile, err = filepath.Abs(name)
		return k, err
	}
	return k, nil
}

// s3File returns the text of a file for readS3Keys.
func s3File(k *restic.S3Keys) string {
	if k == nil {
		return ""
	}
	return fmt.Sprintf("AWS_ACCESS_KEY_ID=%s\nAWS_SECRET_ACCESS_KEY=%s\nAWS_SESSION_TOKEN=%s\nAWS_REGION=%s\nAWS_CA_BUNDLE=%s\n", k.ID, k.Secret, k.Token, k.Region, k.CAFile)
}
