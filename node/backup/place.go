package backup

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"appliance/node/backup/restic"
	"appliance/raft/model"
)

// Place is where backups are, and what is needed to use them.
type Place struct {
	Repository string         `json:"repository"` // a directory on the master that works with it, or an address: see IsAddress
	Password   string         `json:"password"`   // encrypts the backups
	S3         *restic.S3Keys `json:"s3,omitempty"`
	// Existing forbids making a repository: an empty directory may be where a disk is not mounted.
	Existing bool `json:"existing,omitempty"`

	keep int // of Create, for explain
}

// IsAddress reports whether a repository is not a directory of the master, but on a server. It is written as for restic.
func IsAddress(repository string) bool {
	return strings.HasPrefix(repository, s3) || strings.HasPrefix(repository, sftp)
}

const s3, sftp = "s3:", "sftp:"

// CheckRepository validates how a repository is written, without access to it. Its error has CodeInvalid and no part of the text.
// One that fails must be neither shown nor stored: it may have a password.
func CheckRepository(repository string) error {
	_, err := identify(repository)
	return err
}

// SameRepository reports whether both are ways to write one repository, such as with and without a slash at the end.
// It is false if either is not valid.
func SameRepository(a, b string) bool {
	first, err := identify(a)
	second, _ := identify(b)
	return err == nil && first == second
}

// identify returns the same text for all ways to write a repository.
func identify(repository string) (string, error) {
	if filepath.IsAbs(repository) {
		return filepath.Clean(repository), nil
	}
	if !IsAddress(repository) {
		return "", badAddress(errors.New("it neither begins with s3: or sftp: nor is the whole path of a directory"))
	}
	id, err := restic.Identify(repository)
	if err != nil {
		return "", badAddress(err)
	}
	return id, nil
}

func badAddress(why error) error {
	return model.Errorf(model.CodeInvalid, "backups cannot be at that address").Because("%v", why).
		Try("such as /mnt/backup, s3:https://s3.example.org/BUCKET/cluster or sftp:USER@HOST:/srv/backup")
}

// minPassword is the length of the shortest password for a new repository, in bytes.
const minPassword = 8

// storage reports when the repository is silent: with all attempts it may take many minutes to give up.
func (p Place) storage(report func(string)) (restic.Storage, error) {
	var storage restic.Storage
	err := CheckRepository(p.Repository)
	switch {
	case err != nil:
		return nil, err
	case strings.HasPrefix(p.Repository, s3):
		storage, err = restic.S3(p.Repository, p.S3)
	case strings.HasPrefix(p.Repository, sftp):
		storage, err = restic.SFTP(p.Repository)
	default:
		storage = restic.Mounted(restic.Dir(p.Repository))
	}
	if errors.Is(err, restic.ErrNoCA) {
		return nil, model.Errorf(model.CodeInvalid, "the server of the backups cannot be verified").Because("%v", err).
			Try("name the certificate of the server's CA, a file with the line BEGIN CERTIFICATE")
	}
	if err != nil {
		return nil, badAddress(err)
	}
	if p.Existing { // as for the timer, whose next attempt may be a day later
		restic.Proven(storage)
	}
	return restic.ReportSlow(storage, func(waited time.Duration) {
		report(fmt.Sprintf("still waiting for the repository, after %s", waited))
	}), nil
}

// open opens the repository.
func (p Place) open(ctx context.Context, report func(string)) (*restic.Repository, error) {
	storage, err := p.storage(report)
	if err != nil {
		return nil, err
	}
	repo, err := restic.Open(ctx, storage, p.Password)
	if err != nil {
		_ = storage.Close()
		return nil, p.explain(err)
	}
	return repo, nil
}

// create makes a repository in an empty directory.
func (p Place) create(ctx context.Context, storage restic.Storage, report func(string)) (*restic.Repository, error) {
	if len(p.Password) < minPassword {
		return nil, model.Errorf(model.CodeInvalid, "the password is too short").Because("whoever has the backups can try many").Try("use at least %d characters", minPassword)
	}
	if strings.TrimSpace(strings.TrimPrefix(p.Password, "\ufeff")) != p.Password {
		return nil, model.Errorf(model.CodeInvalid, "the password begins or ends with white space, or a byte order mark").
			Because("restic drops that when it reads a password file, so it could not open these backups").Try("remove it")
	}
	repo, err := restic.Create(ctx, storage, p.Password)
	if err == nil {
		report("made a new repository in " + p.Repository)
	}
	return repo, err
}

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// tilde matches an address of SFTP whose path begins with ~.
var tilde = regexp.MustCompile(`^sftp:(//[^/]*/|[^:]*:)/?~`)

// explain says what an error of the repository means for the user.
func (p Place) explain(err error) error {
	var known *model.Error
	var file *fs.PathError
	overSSH := strings.HasPrefix(p.Repository, sftp)
	switch {
	case err == nil, errors.As(err, &known), errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, restic.ErrMissing) && tilde.MatchString(p.Repository):
		return model.Errorf(model.CodeNotFound, "there are no backups in %s", p.Repository).
			Try("leave out ~/, since ~ is not expanded: a path without a slash of its own begins in the user's home directory")
	case errors.Is(err, restic.ErrMissing) && p.Existing:
		return model.Errorf(model.CodeNotFound, "there are no backups in %s", p.Repository).Because("its disk may not be mounted").
			Try("mount it. Only if the earlier backups are gone for good: appliance backup create --existing=false %s", p.Repository)
	case errors.Is(err, restic.ErrMissing):
		return model.Errorf(model.CodeNotFound, "there are no backups in %s", p.Repository).Try("mount what should be there, or make the first one: appliance backup create %s", p.Repository)
	case errors.Is(err, restic.ErrNotEmpty):
		return model.Errorf(model.CodeConflict, "%s is not empty, and has no backups", p.Repository).Because("%v", err).Try("use an empty directory")
	case errors.Is(err, restic.ErrBegun), errors.Is(err, restic.ErrExists):
		return model.Errorf(model.CodeConflict, "no repository was made in %s", p.Repository).Because("%v", err).
			Try("repeat the command with the password of the other attempt, or use an empty directory")
	case errors.Is(err, restic.ErrPassword):
		return model.Errorf(model.CodeDenied, "the password is not that of the backups in %s", p.Repository).
			Try("use the password of the first backup there; --password-file comes before APPLIANCE_BACKUP_PASSWORD. If it is lost, nobody can read them: make new ones in an empty directory")
	case errors.Is(err, restic.ErrLocked):
		return model.Errorf(model.CodeConflict, "the backups in %s are in use", p.Repository).Because("%v", err).
			Try("repeat the command when that is done or the lock has expired. Only if that process is gone for good and no other uses the repository: restic unlock --remove-all")
	case errors.Is(err, restic.ErrUnlocked):
		return model.Errorf(model.CodeConflict, "the work on the backups in %s was stopped", p.Repository).Because("%v", err).Try("repeat the command")
	case errors.Is(err, restic.ErrDamaged):
		return model.Errorf(model.CodeInvalid, "a backup in %s is damaged", p.Repository).Because("%v", err).
			Try("restore another one: appliance backup list %s. A new backup stores again what is known to be damaged; if that fails, too, use another directory", p.Repository)
	case isFull(err) && errors.Is(err, restic.ErrNoLock):
		return model.Errorf(model.CodeExhausted, "the disk of %s is full", p.Repository).Because("%v", err).
			Try("delete other files there or enlarge the disk, and repeat the command: without a lock, no backup can be made or deleted. Earlier backups are complete")
	case isFull(err) && p.keep == 1:
		return model.Errorf(model.CodeExhausted, "the disk of %s is full", p.Repository).Because("%v", err).
			Try("free some space there or enlarge the disk, and repeat the command. It needs room for two backups: the last complete one stays until there is a new one")
	case isFull(err):
		return model.Errorf(model.CodeExhausted, "the disk of %s is full", p.Repository).Because("%v", err).Try("free some space there, or have a lower --keep delete old backups, and repeat the command. Earlier backups are complete")
	case errors.Is(err, fs.ErrNotExist) && overSSH:
		return model.Errorf(model.CodeNotFound, "%s does not exist", p.Repository).Because("%v", err).
			Try("create or mount the directory on the server, and name it as the program sftp shows it. A path begins in the user's home directory unless it has a slash of its own, as in sftp://HOST//srv/backup; ~ is not expanded")
	case errors.Is(err, fs.ErrNotExist):
		return model.Errorf(model.CodeNotFound, "%s does not exist", p.Repository).Because("%v", err).Try("create the directory, or mount what should be there; a path without a host is one of the master that runs the command")
	}
	out := model.Errorf(model.CodeUnavailable, "the backups in %s cannot be used", p.Repository).Because("%v", err)
	switch {
	case errors.Is(err, restic.ErrStalled):
		out = out.Try("see whether the server or its disk hangs, and whether the network to it carries large packets and at least 500 kbit/s; then repeat the command")
	case errors.Is(err, restic.ErrOldLock) && !restic.Unreachable(err):
		out = out.Try("let this account delete files there. If it shall only add files, use --keep 0, and delete the locks with another one: restic unlock")
	case errors.Is(err, restic.ErrHostKey):
		out = out.Try("compare that with the keys on the server (ssh-keygen -lf /etc/ssh/ssh_host_TYPE_key.pub): another machine may pose as it. Only if it is right, as root on this master: ssh-keygen -R HOST, with a port [HOST]:PORT, then log in once with ssh")
	case errors.Is(err, restic.ErrNoSFTP):
		out = out.Try("enable SFTP for that user on the server, and see that the user's shell prints nothing: ssh USER@HOST true")
	case overSSH && restic.Unreachable(err):
		out = out.Try("see whether the server runs, and log in once as root on this master with the program ssh, which must know the host and have a key without a passphrase")
	case overSSH:
		out = out.Try("see on the server whether the user may read and write there, has quota left, and the disk is not read-only")
	case errors.As(err, new(x509.UnknownAuthorityError)):
		out = out.Try("if the server has a private CA, set AWS_CA_BUNDLE to the file with its certificate, where you set the credentials")
	case restic.InternalError(err):
		out = out.Try("see the log of the server, and whether its disk or the quota of the bucket is used up: --keep makes room only if the server says so")
	case strings.HasPrefix(p.Repository, "s3:http://") && (restic.Unreachable(err) || strings.Contains(err.Error(), "HTTPS")):
		out = out.Try("if the server has TLS on that port, write s3:https:// instead. Otherwise see whether the address is right and the server runs, and repeat the command")
	case restic.Unreachable(err):
		out = out.Try("see whether the address is right and the server runs, and repeat the command")
	case strings.HasPrefix(p.Repository, s3):
		out = out.Try("see whether the bucket exists, whether AWS_REGION is unset or that of the bucket, and whether the credentials are right, have not expired, and may list, read, write and delete in it")
	case errors.As(err, &file) && strings.HasPrefix(file.Path, filepath.Clean(p.Repository)): // not one of the master's own
		out = out.Try("see whether that is a directory in which root of this master may read and write, and whether its disk is mounted and not read-only")
	}
	if strings.HasPrefix(p.Repository, "s3://") {
		out.Fix += ". After s3:// comes the server, not the bucket as in other programs: s3:https://HOST/BUCKET/PATH"
	}
	return out
}
