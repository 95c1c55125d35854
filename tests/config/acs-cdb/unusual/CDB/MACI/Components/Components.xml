<Components>
  <_ Name="A" Type="IDL:a:1.0" Container="guessed" ImplLang="py"/>
</Components>
