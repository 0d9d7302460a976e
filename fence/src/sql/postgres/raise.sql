WITH held AS (
  SELECT * FROM unnest(
    string_to_array($1, chr(10)), CAST(string_to_array($2, ' ') AS bigint[]), CAST(string_to_array($3, ' ') AS bigint[])
  ) WITH ORDINALITY AS given (name, writer, reader, nth)
), raised AS (
  INSERT INTO {marks} AS f (name, exclusive_token, shared_token)
  SELECT name, max(writer), max(reader) FROM held GROUP BY name ORDER BY min(nth)
  ON CONFLICT (name) DO UPDATE SET
    exclusive_token = greatest(f.exclusive_token, excluded.exclusive_token),
    shared_token = greatest(f.shared_token, excluded.shared_token)
  RETURNING name, exclusive_token, shared_token
)
SELECT exclusive_token, shared_token,
  CASE WHEN max(writer) OVER () > 0
    AND bool_and(exclusive_token <= writer + reader AND (writer = 0 OR shared_token <= writer)) OVER ()
  THEN set_config('leasehold.token', CAST(max(writer) OVER () AS text), true) END AS declared
FROM held JOIN raised USING (name) ORDER BY nth
