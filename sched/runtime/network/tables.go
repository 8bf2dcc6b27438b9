package network

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// maxTransaction bounds the bytes of a transaction, which is one message to the kernel, and those of the answers, of which
// each rule has one. An instance behind a cluster IP needs about 50 bytes.
const maxTransaction = 32 << 20

// transact has the kernel take what write adds to a connection, all or nothing. It sizes the buffers itself: those of
// google/nftables v0.4.0 are too small for some transactions (findings/nftables-batch-just-below-buffer.sh).
func transact(write func(*nftables.Conn) error) error {
	conn, err := nftables.New(nftables.WithSockOptions(func(c *netlink.Conn) error {
		return errors.Join(c.SetWriteBuffer(maxTransaction), c.SetReadBuffer(maxTransaction))
	}))
	if err != nil {
		return fmt.Errorf("nftables: %w", err)
	}
	if err := write(conn); err != nil {
		return fmt.Errorf("nftables: %w", err)
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("the kernel refuses nftables rules: %w", err)
	}
	return nil
}

// hasTable reports whether the kernel has a table.
func hasTable(family nftables.TableFamily, name string) (bool, error) {
	c, err := nftables.New()
	if err != nil {
		return false, fmt.Errorf("nftables: %w", err)
	}
	tables, err := c.ListTablesOfFamily(family)
	if err != nil {
		return false, fmt.Errorf("list nftables tables: %w", err)
	}
	return slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == name }), nil
}

// deleteTable deletes a table with its rules, if there is one.
func deleteTable(family nftables.TableFamily, name string) error {
	there, err := hasTable(family, name)
	if !there || err != nil {
		return err
	}
	c, err := nftables.New()
	if err != nil {
		return fmt.Errorf("nftables: %w", err)
	}
	c.DelTable(&nftables.Table{Family: family, Name: name})
	if err := c.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete nftables table %s: %w", name, err)
	}
	return nil
}

// replaceTable returns an empty table. With the next Flush it takes the place of
// the present one.
func replaceTable(c *nftables.Conn, family nftables.TableFamily, name string) *nftables.Table {
	t := &nftables.Table{Family: family, Name: name}
	c.AddTable(t) // so that the deletion cannot fail
	c.DelTable(t)
	return c.AddTable(t)
}
