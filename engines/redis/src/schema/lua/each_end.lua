return answer
end

for at = 1, #ARGV / of do
  if not answers[at] then
    local from = (at - 1) * of
    local done, answer = pcall(each, KEYS[at], unpack(ARGV, from + 1, from + of))
    -- What was an error is a mere text here, on most servers.
    if not done and type(answer) == 'string' then answer = { err = answer } end
    answers[at] = answer
  end
end
return answers
