CREATE TABLE orders (id integer PRIMARY KEY, text text NOT NULL DEFAULT 'old', number integer);
CREATE TABLE tags (order_id integer NOT NULL, name text NOT NULL, PRIMARY KEY (order_id, name));
CREATE TABLE fees (order_id integer NOT NULL);
CREATE TABLE pauses (order_id integer NOT NULL);

CREATE FUNCTION take_fee(id integer) RETURNS integer LANGUAGE sql
    AS 'INSERT INTO fees VALUES (id) RETURNING order_id';

-- Stands for slow work. It lasts until the test deletes the order's row from `pauses`.
CREATE FUNCTION pause(id integer) RETURNS integer LANGUAGE plpgsql AS $$ BEGIN
    WHILE EXISTS (SELECT FROM pauses WHERE order_id = id) LOOP PERFORM pg_sleep(0.01); END LOOP;
    RETURN id;
END $$;
