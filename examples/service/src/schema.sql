CREATE TABLE IF NOT EXISTS orders (
    id bigint PRIMARY KEY,
    items text[] NOT NULL DEFAULT '{}',
    price bigint NOT NULL DEFAULT 0,
    fence bigint NOT NULL -- of the last replica that has claimed the order
);

CREATE TABLE IF NOT EXISTS leaders (
    role text PRIMARY KEY,
    fence bigint NOT NULL
);

CREATE TABLE IF NOT EXISTS invoices (
    number bigint PRIMARY KEY,
    order_id bigint NOT NULL UNIQUE
);

CREATE TABLE IF NOT EXISTS reports (
    scheduled timestamptz PRIMARY KEY,
    orders bigint NOT NULL,
    revenue bigint NOT NULL
);
