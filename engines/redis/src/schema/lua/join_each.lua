-- Joins a batch of claims, each to its own lock's queue. An error for one claim does not fail the others.
-- KEYS: the plain key of each claim
-- ARGV: for each claim, the arguments of a single join (see join_args.lua). Every claim has the same number of them, `of`.
local of, answers = #ARGV / #KEYS, {}
