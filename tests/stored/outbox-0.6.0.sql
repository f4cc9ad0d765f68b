CREATE TABLE "dchan_outbox" (
    -- Set the job, and either a queue or a topic.
    queue       text,
    topic       text,
    job         jsonb NOT NULL,

    -- These are optional.
    id          uuid NOT NULL DEFAULT gen_random_uuid(),
    run_at      timestamptz,
    priority    text, -- high, normal or low
    group_name  text,
    unique_key  text,
    attempts    integer,
    headers     jsonb, -- an object of strings

    -- The relay sets this if the row can never be pushed. Clear it to have the row tried again.
    error       text,

    -- The rest is for the relay. With a cache, the numbers would not keep the order of transactions.
    number      bigint GENERATED ALWAYS AS IDENTITY (CACHE 1) PRIMARY KEY,
    created_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    destination text COLLATE "C" GENERATED ALWAYS AS (
        CASE WHEN error IS NULL THEN left(coalesce('queue ' || queue, 'topic ' || topic, 'none'), 300) END
    ) STORED,
    size        integer GENERATED ALWAYS AS (
        octet_length(job::text) + coalesce(octet_length(headers::text), 0)
        + coalesce(octet_length(queue), 0) + coalesce(octet_length(topic), 0) + coalesce(octet_length(priority), 0)
        + coalesce(octet_length(group_name), 0) + coalesce(octet_length(unique_key), 0)
    ) STORED
) WITH (
    -- Every row is soon deleted, and slows the relay down until it is vacuumed. A truncation would hold up inserts.
    autovacuum_vacuum_scale_factor = 0,
    autovacuum_vacuum_threshold = 1000,
    autovacuum_vacuum_cost_delay = 0,
    vacuum_truncate = false
);

CREATE INDEX ON "dchan_outbox" (destination, number);
