return answer
end

for at = 1, #ARGV / of do
  if not answers[at] then
    local from = (at - 1) * of
    local done, answer = pcall(each, KEYS[at], unpack(ARGV, from + 1, from + of))
    -- On most servers `pcall` returns the error as a string, so convert it back into an error reply.
    if not done and type(answer) == 'string' then answer = { err = answer } end
    answers[at] = answer
  end
end
return answers
