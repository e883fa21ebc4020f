package program

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/backup"
	"github.com/holdfast/holdfast/internal/database/driver"
)

// runTool runs one of the tools that the command line executes in a database's container. See database.TakeTool.
func runTool(ctx context.Context, cfg database.Config, tool string) error {
	if cfg.Backup == nil {
		return errors.New("the database has no backups: set x-holdfast.database.backup")
	}
	if tool == database.TakeTool || tool == database.FlushTool {
		resp, err := database.CallPeer(ctx, netip.MustParseAddr(driver.Loopback), cfg.Password, database.BackupPath+tool, nil)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		_, err = io.Copy(os.Stdout, resp.Body)
		return err
	}
	store, err := cfg.Backup.Open(0)
	if err != nil {
		return err
	}
	switch tool {
	case database.ListTool:
		all, err := backup.List(ctx, store, cfg.Backup.Folder)
		if err != nil {
			return err
		}
		return json.NewEncoder(os.Stdout).Encode(all)
	case database.SendTool:
		var names []string
		if err := json.NewDecoder(os.Stdin).Decode(&names); err != nil {
			return err
		}
		return backup.Send(ctx, store, cfg.Backup.Folder, names, os.Stdout)
	}
	return fmt.Errorf("unknown tool %q: restart the replica to run the current version of Holdfast", tool)
}
