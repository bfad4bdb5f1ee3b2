/** The words of a shell script that contain a URL outside of quotes and comments. An `&` would cut such a URL short. */
export const unquotedUrls = (script: string): ReadonlyArray<string> =>
  script.replace(/'[^'\n]*'|"[^"\n]*"|(?<!\S)#.*/g, "").match(/\S*\w:\/\/\S*/g) ?? []
