//! Tells the call of a function that may write from the other uses of a parenthesis. A word that is missing here only causes a doubt.

use leasehold_fence::sql::Dialect;

/// Keywords that no function can have as its plain name.
const RESERVED: &str = "SELECT DISTINCT FROM ON USING WHERE HAVING UNION EXCEPT INTERSECT VALUES LIMIT OFFSET ONLY LATERAL AS AND OR NOT \
    IN TO BETWEEN CASE WHEN THEN ELSE EXISTS ANY ALL SOME ARRAY ROW INTERVAL CAST";

/// Keywords that follow an operand or another keyword. At the start of an expression, each is the name of a function.
const INFIX: &str = "JOIN BY OVER FILTER GROUP SETS ROLLUP CUBE LIKE ILIKE RLIKE REGEXP ESCAPE OVERLAPS ZONE VARYING FIRST NEXT OF XOR DIV \
    MOD INDEX KEY AGAINST PARTITION";

const FUNCTIONS: &str = "count sum min max avg coalesce nullif greatest least abs round floor ceil lower upper length char_length trim \
    substring substr position concat concat_ws left right replace md5 extract date now current_timestamp version row_number rank \
    dense_rank lag lead first_value last_value";

const OF_POSTGRES: &str = "array_agg string_agg json_agg jsonb_agg bool_and bool_or json_build_object jsonb_build_object to_json to_jsonb \
    to_char date_trunc date_part clock_timestamp statement_timestamp unnest generate_series gen_random_uuid random hashtext set_config \
    current_setting current_schema current_database nextval currval lastval txid_current pg_backend_pid pg_sleep \
    pg_table_is_visible pg_advisory_lock pg_advisory_unlock pg_advisory_xact_lock pg_try_advisory_lock pg_try_advisory_xact_lock";

/// MySQL cannot be asked after each query, so this list is longer. A stored function never hides a built-in one there.
const OF_MYSQL: &str = "if ifnull isnull convert binary match mod pow power sqrt exp ln log log10 sign ceiling truncate rand format \
    group_concat std stddev stddev_pop stddev_samp variance var_pop var_samp bit_and bit_or any_value ntile percent_rank insert instr \
    locate lpad rpad ltrim rtrim repeat reverse field find_in_set substring_index character_length hex unhex sha1 sha2 crc32 uuid \
    uuid_to_bin bin_to_uuid regexp_like regexp_replace regexp_substr curdate curtime current_date sysdate utc_date utc_timestamp \
    unix_timestamp from_unixtime convert_tz date_add date_sub date_format datediff adddate subdate addtime str_to_date timediff \
    timestampadd timestampdiff time_to_sec sec_to_time timestamp time year quarter month week yearweek weekday day dayofweek dayofmonth \
    dayofyear last_day hour minute second json_extract json_unquote json_value json_contains json_contains_path json_object json_array \
    json_arrayagg json_objectagg json_length json_type json_keys json_search json_table json_overlaps database schema user current_user \
    connection_id last_insert_id found_rows row_count sleep get_lock release_lock";

/// Whether a list of words has this one, in any case.
pub(super) fn is_among(word: &str, list: &str) -> bool {
    list.split(' ').any(|each| each.eq_ignore_ascii_case(word))
}

/// Whether a token is a keyword or a name, which may be quoted.
pub(super) fn is_word(token: &str) -> bool {
    matches!(token.as_bytes(), [b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.., ..] | [b'"' | b'`' | b'[', _, ..])
}

/// Whether a parenthesis that follows these three tokens calls a function that may write.
pub(super) fn may_write(before: [&str; 3], dialect: Dialect) -> bool {
    let [earlier, previous, word] = before;
    let is_built_in = || {
        is_among(word, FUNCTIONS)
            || is_among(word, if dialect == Dialect::MySql { OF_MYSQL } else { OF_POSTGRES })
    };
    if previous == "." {
        return is_word(word) && !(earlier.eq_ignore_ascii_case("pg_catalog") && is_built_in());
    }
    // These precede a type, or a name with its list of columns.
    let is_declared = is_among(previous, "AS WITH RECURSIVE") || [earlier, previous] == [":", ":"];
    let is_infix = || {
        let is_sign =
            matches!(previous.as_bytes(), [sign] if sign.is_ascii_punctuation() && !b")]?".contains(sign));
        let is_negated = is_among(previous, "NOT") && is_among(word, "LIKE ILIKE RLIKE REGEXP");
        let starts_expression =
            is_sign || is_among(previous, RESERVED) || is_among(previous, "JOIN BY LIKE ILIKE");
        is_among(word, INFIX) && (is_negated || !starts_expression)
    };
    is_word(word) && !(is_declared || is_among(word, RESERVED) || is_infix() || is_built_in())
}
