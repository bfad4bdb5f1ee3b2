/**
 * Runs the text of a script as Redis does: its commands are the model's, everything else is Lua.
 *
 * It is Lua 5.3 where Redis has 5.1. What differs for scripts like ours is how a number is printed that is whole but was
 * not made of whole ones (`5.0`); the scripts print what is larger than 31 bits with `string.format`, which does not.
 * `modelMatchesRealServer.test.ts` compares all this with a real server.
 */
import { lauxlib, lua, lualib, type State, to_luastring } from "fengari"

/** What a command answers, in the shapes of RESP2. */
export type Reply = string | number | null | ReadonlyArray<Reply>

/** An answer that is an error. */
export class ReplyError extends Error {
  override readonly name = "ReplyError"
}

/** Runs one command; throws a `ReplyError`. */
export type RunCommand = (args: ReadonlyArray<string>) => Reply

/** Evaluates a script. */
export const evaluate = (
  source: string,
  keys: ReadonlyArray<string>,
  args: ReadonlyArray<string>,
  run: RunCommand
): Reply => {
  const outer = runCommand
  runCommand = run
  try {
    lua.lua_rawgeti(state, lua.LUA_REGISTRYINDEX, compiled(source))
    push(state, keys)
    push(state, args)
    if (lua.lua_pcall(state, 2, 1, 0) !== lua.LUA_OK) throw new ReplyError(lua.lua_tojsstring(state, -1))
    return replyOf(-1)
  } finally {
    lua.lua_pop(state, 1)
    runCommand = outer
  }
}

// -----------------------------------------------------------------------------
// internal
// -----------------------------------------------------------------------------

let runCommand: RunCommand = () => {
  throw new ReplyError("ERR no script runs")
}

const compiledScripts = new Map<string, number>()

// KEYS and ARGV are globals in Redis; nothing of ours can tell the difference, and globals are closed below.
const compiled = (source: string): number => {
  let reference = compiledScripts.get(source)
  if (reference === undefined) {
    if (lauxlib.luaL_loadstring(state, to_luastring(`local KEYS, ARGV = ... ${source}`)) !== lua.LUA_OK) {
      throw new ReplyError(`ERR Error compiling script: ${lua.lua_tojsstring(state, -1)}`)
    }
    reference = lauxlib.luaL_ref(state, lua.LUA_REGISTRYINDEX)
    compiledScripts.set(source, reference)
  }
  return reference
}

const push = (on: State, value: Reply): void => {
  if (typeof value === "string") lua.lua_pushstring(on, to_luastring(value))
  // Whole numbers have 32 bits here.
  else if (typeof value === "number") {
    if ((value | 0) === value) lua.lua_pushinteger(on, value)
    else lua.lua_pushnumber(on, value)
  } else if (value === null) lua.lua_pushboolean(on, false)
  else {
    lua.lua_createtable(on, value.length, 0)
    value.forEach((each, index) => {
      push(on, each)
      lua.lua_rawseti(on, -2, index + 1)
    })
  }
}

const argumentOf = (on: State, index: number): string =>
  lua.lua_type(on, index) === lua.LUA_TNUMBER ? String(lua.lua_tonumber(on, index)) : lua.lua_tojsstring(on, index)

const call = (on: State): number => {
  const args = Array.from({ length: lua.lua_gettop(on) }, (_, index) => argumentOf(on, index + 1))
  let reply: Reply
  try {
    reply = runCommand(args)
  } catch (error) {
    if (!(error instanceof ReplyError)) throw error
    lua.lua_pushstring(on, to_luastring(error.message))
    return lua.lua_error(on)
  }
  push(on, reply)
  return 1
}

const replyOf = (index: number): Reply => {
  switch (lua.lua_type(state, index)) {
    case lua.LUA_TSTRING:
      return lua.lua_tojsstring(state, index)
    case lua.LUA_TNUMBER:
      return Math.trunc(lua.lua_tonumber(state, index))
    case lua.LUA_TBOOLEAN:
      return lua.lua_toboolean(state, index) ? 1 : null
    case lua.LUA_TTABLE:
      return replyOfTable()
    default:
      return null
  }
}

// The one on top of the stack.
const replyOfTable = (): Reply => {
  if (lua.lua_getfield(state, -1, to_luastring("err")) === lua.LUA_TSTRING) {
    const message = lua.lua_tojsstring(state, -1)
    lua.lua_pop(state, 1)
    throw new ReplyError(message)
  }
  lua.lua_pop(state, 1)
  const items: Array<Reply> = []
  while (lua.lua_rawgeti(state, -1, items.length + 1) !== lua.LUA_TNIL) {
    items.push(replyOf(-1))
    lua.lua_pop(state, 1)
  }
  lua.lua_pop(state, 1)
  return items
}

const prelude = `
redis = {call = call, error_reply = function(message) return {err = message} end}
call = nil
function redis.pcall(...)
  local isDone, reply = pcall(redis.call, ...)
  if isDone then return reply end
  return {err = reply}
end
local refuse = function(_, name) error("ERR Script attempted to access nonexistent global variable '" .. name .. "'", 0) end
setmetatable(_G, {__index = refuse, __newindex = refuse})
`

const state = lauxlib.luaL_newstate()
lualib.luaL_openlibs(state)
lua.lua_pushcfunction(state, call)
lua.lua_setglobal(state, to_luastring("call"))
lauxlib.luaL_loadstring(state, to_luastring(prelude))
lua.lua_call(state, 0, 0)
