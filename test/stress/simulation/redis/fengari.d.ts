/** The parts that we use of fengari, a Lua in JavaScript, which ships no types. */
declare module "fengari" {
  /** A Lua that runs, with its stack. */
  interface State {
    readonly state: unique symbol
  }

  /** A compiled function: its instructions, constants, inner functions and upvalues. */
  interface Prototype {
    readonly code: ReadonlyArray<{ readonly opcode: number; readonly B: number; readonly C: number }>
    readonly k: ReadonlyArray<{ jsstring(): string }>
    readonly p: ReadonlyArray<Prototype>
    readonly upvalues: ReadonlyArray<{ readonly name: { getstr(): Uint8Array } }>
  }

  const to_jsstring: (text: Uint8Array) => string
  const to_luastring: (text: string) => Uint8Array

  const lua: {
    readonly LUA_OK: number
    readonly LUA_REGISTRYINDEX: number
    readonly LUA_TBOOLEAN: number
    readonly LUA_TNIL: number
    readonly LUA_TNUMBER: number
    readonly LUA_TSTRING: number
    readonly LUA_TTABLE: number
    readonly lua_call: (state: State, args: number, results: number) => void
    readonly lua_createtable: (state: State, items: number, fields: number) => void
    readonly lua_error: (state: State) => number
    readonly lua_getfield: (state: State, index: number, name: Uint8Array) => number
    readonly lua_gettop: (state: State) => number
    readonly lua_pcall: (state: State, args: number, results: number, handler: number) => number
    readonly lua_pop: (state: State, count: number) => void
    readonly lua_pushboolean: (state: State, value: boolean) => void
    readonly lua_pushcfunction: (state: State, run: (state: State) => number) => void
    readonly lua_pushinteger: (state: State, value: number) => void
    readonly lua_pushnumber: (state: State, value: number) => void
    readonly lua_pushstring: (state: State, value: Uint8Array) => void
    readonly lua_rawgeti: (state: State, index: number, item: number) => number
    readonly lua_rawseti: (state: State, index: number, item: number) => void
    readonly lua_setglobal: (state: State, name: Uint8Array) => void
    readonly lua_toboolean: (state: State, index: number) => boolean
    readonly lua_tojsstring: (state: State, index: number) => string
    readonly lua_tonumber: (state: State, index: number) => number
    /** Of a function in Lua. */
    readonly lua_topointer: (state: State, index: number) => { readonly p: Prototype }
    readonly lua_type: (state: State, index: number) => number
  }

  const lauxlib: {
    readonly luaL_loadstring: (state: State, source: Uint8Array) => number
    readonly luaL_newstate: () => State
    readonly luaL_ref: (state: State, table: number) => number
  }

  const lualib: {
    readonly luaL_openlibs: (state: State) => void
  }
}
