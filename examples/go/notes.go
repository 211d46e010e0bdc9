package main

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/http"
	"unicode/utf8"
)

const (
	maxBodyBytes = 64 << 10
	// One statement reads both, so that an ETag is never newer than the text that it is sent with.
	selectNote = "SELECT body, version FROM notes WHERE id = ?"
)

func readNote(db *sql.DB, w http.ResponseWriter, id int64) error {
	body, etag, err := scanNote(db.QueryRow(selectNote, id))
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("ETag", etag)
	fmt.Fprint(w, body)
	return nil
}

// writeNote replaces a note for a PUT, and appends to it for a POST.
func writeNote(db *sql.DB, w http.ResponseWriter, r *http.Request, id int64) error {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBodyBytes))
	if err != nil || !utf8.Valid(text) {
		return rejection{http.StatusBadRequest, "the body must be UTF-8 text of at most 64 KiB"}
	}
	replaces, expected := r.Method == http.MethodPut, r.Header.Get("If-Match")
	if replaces && expected == "" {
		return rejection{http.StatusPreconditionRequired, "If-Match is missing; send the ETag that you have read"}
	}

	etag, err := writeOnce(db, r, fmt.Sprintf("notes/%d", id), func(tx *sql.Tx) (string, error) {
		// The lock keeps other writers out between the comparison and the commit.
		body, etag, err := scanNote(tx.QueryRow(selectNote+" FOR UPDATE", id))
		if err != nil {
			return "", err
		}
		if expected != "" && expected != etag {
			return "", rejection{http.StatusPreconditionFailed, "the note has changed; read it again"}
		}

		if replaces {
			body = ""
		}
		if _, err := tx.Exec("UPDATE notes SET body = ? WHERE id = ?", body+string(text), id); err != nil {
			return "", err
		}
		_, etag, err = scanNote(tx.QueryRow(selectNote, id))
		return etag, err
	})
	if err != nil {
		return err
	}
	w.Header().Set("ETag", etag)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func scanNote(row *sql.Row) (body, etag string, err error) {
	var version int64
	err = row.Scan(&body, &version)
	if errors.Is(err, sql.ErrNoRows) {
		return "", "", rejection{http.StatusNotFound, "the note does not exist"}
	}
	return body, fmt.Sprintf(`"%d"`, version), err
}
