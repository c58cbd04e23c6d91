-- Requests and answers are the structs of `requests.py` and `quorate.store`, as JSON: arrays that
-- begin with a tag, with bytes in base64. The planner inlines all of these functions.

CREATE OR REPLACE FUNCTION bytes_of(item jsonb, place integer) RETURNS bytea
LANGUAGE sql IMMUTABLE AS $$
    SELECT decode(item ->> place, 'base64')
$$;

-- A number that is out of range must not fail the whole batch.
CREATE OR REPLACE FUNCTION number_of(item jsonb, place integer) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT least((item -> place)::numeric, 9223372036854775807)::bigint
$$;

CREATE OR REPLACE FUNCTION json_bytes(data bytea) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT '"' || replace(encode(data, 'base64'), chr(10), '') || '"'
$$;

CREATE OR REPLACE FUNCTION json_version(
    key bytea, value bytea, created bigint, modified bigint, version bigint, lease bigint
) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat(
        '[1,', json_bytes(key), ',', json_bytes(value), ',', created, ',', modified, ',',
        version, ',', lease, ']'
    )
$$;

CREATE OR REPLACE FUNCTION refusal(reason text, asked bigint, bound bigint) RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT concat('[80,"', reason, '",', asked, ',', bound, ']')
$$;

CREATE OR REPLACE FUNCTION stem_of(key bytea) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT substr(key, 1, 2000)
$$;

-- An empty end of a range means no bound, so it becomes one above the longest key.
CREATE OR REPLACE FUNCTION end_of(item jsonb, place integer) RETURNS bytea
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN item ->> place = '' THEN decode(repeat('ff', 4097), 'hex')
        ELSE bytes_of(item, place)
    END
$$;

CREATE OR REPLACE FUNCTION milliseconds_until(moment timestamptz) RETURNS bigint
LANGUAGE sql VOLATILE AS $$
    SELECT ceil(1000 * greatest(0, least(
        date_part('epoch', moment) - date_part('epoch', clock_timestamp()), 1e9
    )))::bigint
$$;
