UPDATE {marks} AS f SET exclusive_token = own.token
FROM unnest(string_to_array($1, chr(10)), CAST(string_to_array($2, ' ') AS bigint[])) AS own (name, token)
WHERE f.name = own.name AND f.exclusive_token = $3
