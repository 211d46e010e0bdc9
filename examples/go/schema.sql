-- The application's table. The triggers give it a new version after every change, regardless of the writer.
-- With a sequence, a note that is deleted and created again does not repeat an earlier version.
CREATE TABLE notes (id BIGINT PRIMARY KEY, body MEDIUMTEXT NOT NULL, version BIGINT NOT NULL DEFAULT 0) CHARSET utf8mb4;
CREATE SEQUENCE versions;
CREATE TRIGGER note_inserted BEFORE INSERT ON notes FOR EACH ROW SET NEW.version = NEXTVAL(versions);
CREATE TRIGGER note_updated BEFORE UPDATE ON notes FOR EACH ROW SET NEW.version = NEXTVAL(versions);

-- The highest fence that has written each resource.
CREATE TABLE fences (resource VARBINARY(255) PRIMARY KEY, fence BIGINT UNSIGNED NOT NULL);

-- Each operation that has taken effect, with the ETag of its response.
CREATE TABLE operations (
    id VARBINARY(64) PRIMARY KEY,
    etag VARBINARY(32) NOT NULL,
    created_at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP,
    INDEX (created_at)
);

INSERT INTO notes (id, body) VALUES (1, 'Buy milk.');
