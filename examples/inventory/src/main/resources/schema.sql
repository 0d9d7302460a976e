CREATE TABLE IF NOT EXISTS item (id bigint PRIMARY KEY, warehouse text NOT NULL, received int NOT NULL, available int NOT NULL);
CREATE TABLE IF NOT EXISTS reservation (id uuid PRIMARY KEY, item bigint NOT NULL, quantity int NOT NULL);
INSERT INTO item SELECT id, 'north', 20, 20 FROM generate_series(1, 6) AS id ON CONFLICT DO NOTHING;
