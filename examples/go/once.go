package main

import (
	"database/sql"
	"errors"
	"net/http"
	"strconv"
)

// writeOnce runs change in a transaction, unless the request is a copy of a finished operation or has an outdated
// fence. It returns the ETag of the operation's response.
func writeOnce(db *sql.DB, r *http.Request, resource string, change func(*sql.Tx) (string, error)) (string, error) {
	operation := r.Header.Get("Ringfence-Operation")
	fence, err := strconv.ParseUint(r.Header.Get("Ringfence-Fence"), 10, 64)
	if operation == "" || err != nil {
		return "", rejection{http.StatusBadRequest, "Ringfence-Operation or Ringfence-Fence is missing; use the gateway"}
	}

	tx, err := db.BeginTx(r.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	if err != nil {
		return "", err
	}
	defer tx.Rollback()

	// This locks the resource's row, so a second copy of the request waits here until the first has ended.
	const raise = "INSERT INTO fences VALUES (?, ?) ON DUPLICATE KEY UPDATE fence = GREATEST(fence, VALUES(fence))"
	if _, err := tx.Exec(raise, resource, fence); err != nil {
		return "", err
	}

	// A finished operation gets its first response, even if its fence or its version is outdated by now.
	var etag string
	err = tx.QueryRow("SELECT etag FROM operations WHERE id = ?", operation).Scan(&etag)
	if !errors.Is(err, sql.ErrNoRows) {
		return etag, err
	}

	var highest uint64
	if err := tx.QueryRow("SELECT fence FROM fences WHERE resource = ?", resource).Scan(&highest); err != nil {
		return "", err
	}
	if fence < highest {
		return "", rejection{http.StatusConflict, "a newer lease has written " + resource}
	}

	if etag, err = change(tx); err != nil {
		return "", err
	}
	if _, err := tx.Exec("INSERT INTO operations (id, etag) VALUES (?, ?)", operation, etag); err != nil {
		return "", err
	}
	return etag, tx.Commit()
}
